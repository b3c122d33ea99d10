#!/bin/sh
# try_install.sh PYTHON INSTALLER SOURCE [INTERPRETER] - installs the package into an empty environment outside the
# clone, as a user would, and runs `aioredlock-c --version` and the demo there.
#
# PYTHON is that of the Makefile's virtual environment, which provides uv and a server. INSTALLER is pip or uv.
# SOURCE is the path of a wheel or a source distribution, or the word "git" for a git+file:// URL.
# INTERPRETER is the CPython to install for; the default is PYTHON.
set -eu

python=$1 installer=$2 source=$3 interpreter=${4:-$1}
uv=$(cd "$(dirname "$python")" && pwd)/uv
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'exit 1' HUP INT TERM
unset PYTHONPATH PYTHONDONTWRITEBYTECODE # without bytecode, each of the demo's processes would compile redis-py

# Commits the files that Git does not ignore to a new repository. Unlike a URL of the clone itself, this includes
# uncommitted changes, and also works in a source archive.
commit_tree()
(
    # shellcheck disable=SC2046 # a list of names, which are set inside a Git hook
    unset $(git rev-parse --local-env-vars)
    export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1
    git -c init.defaultBranch=main init --quiet "$1"
    export GIT_DIR="$1/.git" GIT_WORK_TREE="$PWD"
    git add --all
    git -c user.name=test -c user.email=test@example.org commit --quiet --message 'The working tree'
)

if [ "$source" = git ]; then
    commit_tree "$scratch/repository"
    set -- "git+file://$scratch/repository" # pip 23 rejects "NAME @" before a URL that has no host
else
    cp "$source" "$scratch"
    set -- "$scratch/${source##*/}"
fi
case $source in
*.whl) set -- --only-binary :all: "$@" ;;
# Compiling without optimization takes half the time. Such a build must not stay in the user's cache.
*) export CFLAGS=-O0 PIP_NO_CACHE_DIR=1 UV_NO_CACHE=1 ;;
esac

expected=$("$python" -m aioredlock_c --version)
server=$("$python" -c 'from aioredlock_c.demo import server_program; print(server_program())')
mkdir "$scratch/path"
ln -s "$server" "$scratch/path/redis-server"

case $installer in
pip)
    "$interpreter" -m venv "$scratch/venv"
    cd "$scratch"
    venv/bin/python -m pip install --quiet --disable-pip-version-check "$@"
    ;;
uv)
    "$uv" venv --quiet --python "$interpreter" "$scratch/venv"
    cd "$scratch"
    "$uv" pip install --quiet --python venv "$@"
    ;;
*) echo "The installer must be pip or uv, not $installer." >&2 && exit 2 ;;
esac

version=$(venv/bin/aioredlock-c --version)
if [ "$version" != "$expected" ]; then
    echo "$installer installed $version from $source, but the clone has $expected." >&2
    exit 1
fi
PATH=$scratch/path venv/bin/aioredlock-c demo --times 1 >/dev/null
echo "$installer installed $version from ${source##*/}, and the demo passed"
