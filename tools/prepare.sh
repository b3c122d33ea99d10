#!/bin/sh
# prepare.sh PYTHON WHAT... - makes sure that the system has the packages that `make` needs.
#
# WHAT: build (Python 3.10, its venv module and headers, a C compiler), test (cmocka), lint (gcc and clang),
# model (spin), network (iproute2 and nftables), cross (MinGW and clang), wine, arm (a cross-compiler and QEMU),
# musl (its compiler, and the tools that build CPython).
# As root, it installs missing packages with the system's package manager. Otherwise it prints the command that does
# so, and exits with status 1.
set -eu

python=$1
shift
cc=${CC:-cc}
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
missing=

# compiles HEADER [FLAG...]: can a file that includes HEADER be compiled?
compiles()
{
    printf '#include <stdarg.h>\n#include <stddef.h>\n#include <stdint.h>\n#include <setjmp.h>\n' >"$scratch/a.c"
    printf '#include <%s>\nint main(void) { return 0; }\n' "$1" >>"$scratch/a.c"
    shift
    # shellcheck disable=SC2086 # CC may be words
    $cc "$@" -c "$scratch/a.c" -o "$scratch/a.o" >/dev/null 2>&1
}

runs()
{
    command -v "$1" >/dev/null 2>&1
}

# Sets $missing to generic names: python venv headers compiler cmocka gcc clang spin iproute2 nftables mingw wine
# aarch64 qemu musl patchelf perl bzip2 xz keyring.
look()
{
    missing=
    for what in "$@"; do
        case $what in
        build)
            runs "${cc%% *}" && compiles stdlib.h || missing="$missing compiler"
            if ! "$python" -c 'pass' >/dev/null 2>&1; then
                missing="$missing python venv headers"
                continue
            fi
            "$python" -c 'import venv, ensurepip' >/dev/null 2>&1 || missing="$missing venv"
            include=$("$python" -c 'import sysconfig; print(sysconfig.get_path("include"))')
            [ -f "$include/Python.h" ] || missing="$missing headers"
            ;;
        test)
            # shellcheck disable=SC2046 # flags are words
            compiles cmocka.h $(pkg-config --cflags cmocka 2>/dev/null || true) || missing="$missing cmocka"
            ;;
        lint)
            runs gcc || missing="$missing gcc"
            runs clang || missing="$missing clang"
            ;;
        model)
            runs spin || missing="$missing spin"
            ;;
        network)
            if [ "$(uname -s)" != Linux ] || [ "$(id -u)" != 0 ]; then
                echo "The network tests create network namespaces, which needs Linux and root." >&2
                exit 1
            fi
            runs ip || missing="$missing iproute2"
            runs nft || missing="$missing nftables"
            ;;
        cross)
            if [ "$(uname -sm)" != "Linux x86_64" ]; then
                echo "Building for Windows and macOS needs Linux on x86-64; this is $(uname -sm)." >&2
                exit 1
            fi
            runs x86_64-w64-mingw32-gcc || missing="$missing mingw"
            runs clang || missing="$missing clang"
            ;;
        wine)
            runs wine && runs wineserver || missing="$missing wine"
            ;;
        arm | musl)
            if [ "$(uname -sm)" != "Linux x86_64" ] || ! runs apt-get; then
                echo "The tests for $what download Debian's sources, which needs Debian or Ubuntu on x86-64." >&2
                exit 1
            fi
            [ -f /usr/share/keyrings/debian-archive-keyring.gpg ] || missing="$missing keyring"
            runs xz || missing="$missing xz"
            if [ "$what" = arm ]; then
                runs aarch64-linux-gnu-gcc && [ -f /usr/aarch64-linux-gnu/include/stdlib.h ] || missing="$missing aarch64"
                runs qemu-aarch64 || missing="$missing qemu"
            else
                runs musl-gcc || missing="$missing musl"
                runs patchelf || missing="$missing patchelf"
                runs bzip2 || missing="$missing bzip2"
                perl -MFindBin -e 1 2>/dev/null || missing="$missing perl" # for OpenSSL; perl-base is not enough
            fi
            ;;
        esac
    done
}

# Prints the packages of $manager for a generic name. Debian has headers and venv for each Python version.
package()
{
    version=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null || echo 3)
    case $("$python" -c 'import sys; print(sys.base_prefix)' 2>/dev/null || echo /usr) in
    /usr) ;;
    *) version=3 ;;
    esac
    case $manager:$1 in
    apt-get:python) echo python3 ;;
    apt-get:venv) echo "python$version-venv" ;;
    apt-get:headers) echo "python$version-dev" ;;
    apt-get:compiler) echo gcc libc6-dev ;;
    apt-get:cmocka) echo libcmocka-dev ;;
    apt-get:mingw) echo gcc-mingw-w64-x86-64-win32 ;;
    apt-get:wine) echo wine wine64 ;;
    apt-get:aarch64) echo gcc-aarch64-linux-gnu libc6-dev-arm64-cross ;;
    apt-get:qemu) echo qemu-user ;;
    apt-get:musl) echo musl-tools ;;
    apt-get:xz) echo xz-utils ;;
    apt-get:keyring) echo debian-archive-keyring ;;
    dnf:iproute2) echo iproute ;;
    dnf:mingw) echo mingw64-gcc ;;
    apk:mingw) echo mingw-w64-gcc ;;
    dnf:python | dnf:venv) echo python3 ;;
    dnf:headers) echo python3-devel ;;
    dnf:cmocka) echo libcmocka-devel ;;
    apk:python | apk:venv) echo python3 ;;
    apk:headers) echo python3-dev ;;
    apk:compiler) echo gcc musl-dev ;;
    apk:cmocka) echo cmocka-dev ;;
    brew:python | brew:venv | brew:headers) echo python ;;
    brew:cmocka) echo cmocka pkgconf ;; # on ARM, the compiler does not search Homebrew's folders
    brew:clang) echo llvm ;;
    *:compiler) echo gcc ;;
    *) echo "$1" ;;
    esac
}

# Prints the command that installs the given packages.
install_line()
{
    case $manager in
    apt-get) echo "apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $*" ;;
    dnf) echo "dnf install -y $*" ;;
    apk) echo "apk add $*" ;;
    brew) echo "brew install $*" ;;
    esac
}

if [ -n "${CC:-}" ] && ! runs "${CC%% *}"; then
    echo "CC=$CC: there is no such compiler" >&2
    exit 1
fi
look "$@"
if [ -n "$missing" ]; then
    manager=none
    for candidate in apt-get dnf apk brew; do
        if runs $candidate; then
            manager=$candidate
            break
        fi
    done
    if [ $manager = none ]; then
        echo "Missing on this machine:$missing. Install them and run make again." >&2
        exit 1
    fi
    packages=
    for word in $missing; do
        packages="$packages $(package "$word")"
    done
    packages=$(echo "$packages" | tr -s ' ' '\n' | sort -u | tr '\n' ' ')
    # shellcheck disable=SC2086 # packages are words
    line=$(install_line $packages)
    if [ "$(id -u)" != 0 ] || [ $manager = brew ]; then
        echo "Missing on this machine:$missing. Run this command (as root if necessary), then run make again:" >&2
        echo "    $line" >&2
        exit 1
    fi
    echo "Missing on this machine:$missing. Installing with $manager: $packages"
    sh -c "$line" >"$scratch/log" 2>&1 || {
        tail -n 20 "$scratch/log" >&2
        echo "This failed: $line" >&2
        exit 1
    }
    look "$@"
    if [ -n "$missing" ]; then
        echo "Still missing after \"$line\":$missing." >&2
        exit 1
    fi
fi

"$python" - <<'END'
import sys

if sys.version_info < (3, 10):
    sys.exit("Python 3.10 or newer is needed; this is %s (%s). Choose another: make PYTHON=python3.12 ..."
             % (sys.version.split()[0], sys.executable))
END
