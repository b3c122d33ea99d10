#!/bin/sh
# musl_python.sh DIRECTORY - builds CPython 3.11 for musl from Debian 12's sources, as DIRECTORY/python/bin/python3.
#
# Neither Debian nor conda-forge has such a build. It only runs tests, so it is barely optimized and compiles faster.
set -eu

tools=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1"
top=$(cd "$1" && pwd)
prefix=$top/python
jobs=${JOBS:-$(getconf _NPROCESSORS_ONLN)}
unset MAKEFLAGS MAKELEVEL CFLAGS # those of the calling make are meant for this project
export CC=musl-gcc

rm -rf "$prefix" "$top/libc" "$top/sources"
sh "$tools/debian.sh" "$top/sources" deb-src bookworm python3.11 openssl zlib
# The musllinux wheel of greenlet has RELR relocations, and crashes on import with Debian 12's musl.
sh "$tools/debian.sh" "$top/sources" deb trixie musl/trixie
cd "$top/sources"
dpkg -x musl_*.deb "$top/libc"
for archive in *.orig.tar.gz *.orig.tar.bz2; do
    tar -xf "$archive"
done

cd "$top"/sources/zlib-*/
CFLAGS='-O0 -fPIC' ./configure --static --prefix="$prefix"
make -j "$jobs" install

# redis-py cannot be imported without the ssl module.
cd "$top"/sources/openssl-*/
./Configure linux-x86_64 -O0 -fPIC --prefix="$prefix" --libdir=lib \
    no-shared no-tests no-asm no-engine no-secure-memory no-module no-legacy \
    no-cmp no-cms no-ct no-ts no-srp no-dtls no-aria no-bf no-camellia no-cast no-idea no-rc2 no-seed no-sm2 no-sm4
make -j "$jobs" build_libs
make install_dev

cd "$top"/sources/Python-3.11*/
# CPython would find glibc's headers and libraries in the multiarch directories.
sed -i 's/MULTIARCH=\$(\$CC --print-multiarch 2>\/dev\/null)/MULTIARCH=/' configure
sed -i 's/^\( *\)self.add_multiarch_paths()/\1pass/' setup.py
OPT='-O1 -DNDEBUG' CPPFLAGS=-I$prefix/include LDFLAGS=-L$prefix/lib ./configure --prefix="$prefix" \
    --with-openssl="$prefix" --without-ensurepip --disable-test-modules --with-pkg-config=no --without-static-libpython
sed -i 's/^\(\t.*\)\$(DESTDIR)\$(LIBDEST)\/compileall.py/\1-c pass/' Makefile # the tests compile what they import
make -j "$jobs"
make install
patchelf --set-interpreter "$top/libc/usr/lib/x86_64-linux-musl/libc.so" "$prefix/bin/python3.11"

cd "$top"
rm -rf sources
"$prefix/bin/python3" -c 'import ssl, zlib'
