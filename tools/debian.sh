#!/bin/sh
# debian.sh DIRECTORY deb|deb-src SUITE PACKAGE... - downloads binary packages or sources from a release of Debian into
# DIRECTORY. It installs nothing, and leaves the system's package lists alone. DEBIAN_MIRROR selects another server.
set -eu

mkdir -p "$1"
cd "$1"
kind=$2 suite=$3
shift 3
home=$(mktemp -d)
trap 'rm -rf "$home"' EXIT
mkdir -p "$home/lists/partial" "$home/cache" "$home/none"
echo "$kind [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]" \
    "${DEBIAN_MIRROR:-http://deb.debian.org/debian} $suite main" >"$home/list"

private_apt()
{
    apt-get -qq -o Dir::Etc::SourceList="$home/list" -o Dir::Etc::SourceParts="$home/none" \
        -o Dir::State::Lists="$home/lists" -o Dir::Cache="$home/cache" "$@" >>"$home/log" 2>&1 || {
        tail -n 20 "$home/log" >&2
        echo "This failed for Debian $suite: apt-get $*" >&2
        exit 1
    }
}

private_apt update
if [ "$kind" = deb-src ]; then
    private_apt source --download-only "$@"
else
    private_apt --target-release "$suite" download "$@"
fi
