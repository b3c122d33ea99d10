#!/bin/sh
# wheels.sh PYTHON - builds a wheel from the source distribution in dist/ for each installed CPython, repairs it with
# auditwheel, and tests it in a new environment, without a compiler, against a real server.
# PYTHON must have auditwheel and a server. The additional arguments VERSION INTERPRETER select one CPython.
# The variable VERSIONS selects several.
set -eu

tools=$(dirname "$1")
work=$PWD/build/wheels
if [ $# = 1 ]; then
    rm -rf "$work"
    mkdir -p "$work/path"
    ln -s "$("$1" -c 'from aioredlock_c.demo import server_program; print(server_program())')" "$work/path/redis-server"
    # shellcheck disable=SC2086 # a list of versions
    sh tools/pythons.sh ${VERSIONS:-} | xargs -P "$(getconf _NPROCESSORS_ONLN)" -L 1 sh "$0" "$1"
    mv "$work/repaired"/*.whl dist
    ls dist
    exit
fi

version=$2
"$3" -m venv "$work/$version"
"$work/$version/bin/pip" -q wheel --no-deps --wheel-dir "$work/$version" dist/*.tar.gz
PATH=$tools:$PATH "$tools/auditwheel" repair --strip --wheel-dir "$work/repaired" "$work/$version"/*.whl
wheel=$(ls "$work/repaired"/*"-cp${version%.*}${version#*.}-"*)
# shellcheck disable=SC2123 # no compiler may be found
PATH=$work/path
cd "$work/path"
"../$version/bin/python" -m pip -q install --only-binary :all: "$wheel"
"../$version/bin/python" -m aioredlock_c demo --times 1
