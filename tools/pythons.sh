#!/bin/sh
# pythons.sh [VERSION...] - prints the version and the path of each of these CPythons that is on the PATH or in pyenv.
# A free-threaded build has a version of its own, such as 3.14t. The default is every supported build with the GIL.
[ $# != 0 ] || set -- 3.10 3.11 3.12 3.13 3.14 3.15
for version; do
    number=${version%t}
    # The name does not tell: a free-threaded installation also has a python3.14.
    for python in "python$version" "python$number" "${PYENV_ROOT:-$HOME/.pyenv}/versions/$number"[.t-]*/bin/python; do
        if [ "$("$python" "$(dirname "$0")/python_version.py" 2>/dev/null)" = "$version" ]; then
            echo "$version $python"
            break
        fi
    done
done
