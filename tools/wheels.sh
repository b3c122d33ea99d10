#!/bin/sh
# wheels.sh PYTHON - builds a wheel from the source distribution in dist/ for each installed CPython, and tests its
# installation with pip and with uv. The wheels that pass are added to dist/.
# PYTHON is that of the Makefile's virtual environment. The variable VERSIONS selects the CPythons.
set -eu

python=$1
bin=$(cd "$(dirname "$python")" && pwd)

# xargs calls this script again for each CPython: wheels.sh PYTHON VERSION INTERPRETER
if [ $# = 1 ]; then
    # The virtual environment's CPython may be the only one, and need not be on the PATH.
    PATH=$bin:$PATH
    own=$("$python" tools/python_version.py)
    versions=${VERSIONS:-$({ echo "$own" && sh tools/pythons.sh; } | cut -d ' ' -f 1 | sort -u)}
    # shellcheck disable=SC2086 # a list of versions
    pythons=$(sh tools/pythons.sh $versions)
    for version in $versions; do
        if ! echo "$pythons" | grep -q "^$version "; then
            echo "CPython $version was not found on the PATH or in pyenv." >&2
            exit 1
        fi
    done
    rm -rf build/wheels
    echo "$pythons" | xargs -P "$(getconf _NPROCESSORS_ONLN)" -L 1 sh "$0" "$python"
    exit
fi

version=$2 interpreter=$(command -v "$3") work=build/wheels/$2
# Linux distributions install their own Python without the parts that a build needs.
is_complete='import ensurepip, sysconfig; open(sysconfig.get_path("include") + "/Python.h")'
if [ -z "${VERSIONS:-}" ] && ! "$interpreter" -c "$is_complete" 2>/dev/null; then
    echo "Skipping CPython $version, because $interpreter lacks its headers or ensurepip"
    exit
fi

echo "Building the wheel for CPython $version"
"$python" -m pip --python "$interpreter" wheel --quiet --no-deps --wheel-dir "$work" dist/*.tar.gz
if [ "$(uname -s)" = Linux ]; then
    auditwheel repair --strip --wheel-dir "$work/repaired" "$work"/*.whl
    work=$work/repaired
fi
printf '%s\n' pip uv | xargs -P 2 -I INSTALLER sh tools/try_install.sh "$python" INSTALLER "$work"/*.whl "$interpreter"
mv "$work"/*.whl dist
