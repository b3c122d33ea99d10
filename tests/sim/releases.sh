#!/bin/sh
# releases.sh FOLDER COMMIT...: extracts the engine of each earlier release into FOLDER/<7 digits of the commit>, with a
# names.h that renames its functions. FOLDER is two levels below the project. Fails without the git history.
set -e
mkdir -p "$1"
folder=$(cd "$1" && pwd)
shift
cd "$folder/../.."
for commit; do
    short=$(echo "$commit" | cut -c1-7)
    out=$folder/$short
    [ -f "$out/names.h" ] && continue
    [ -e .git ] # a source archive may lie inside some other repository
    git cat-file -e "$commit" 2>/dev/null || git fetch --quiet --depth 1 origin "$commit" # a shallow clone
    mkdir -p "$out"
    git archive --output "$out/core.tar" "$commit" src/core
    tar -xf "$out/core.tar" -C "$out"
    grep -oh 'arl_[a-z0-9_]*(' "$out"/src/core/*.h | tr -d '(' | sort -u | sed "s/.*/#define & of_${short}_&/" >"$out/names.h"
done
