# Builds for Windows and macOS on Linux, and tests the Windows build under Wine. The Makefile at the root installs the
# compilers and calls this one from there:
#
#   make -f tests/platforms/Makefile compile|wine PY=.venv/bin/python [CROSS_PYTHON=3.12] [ARGS='-k name']
#
# Everything goes to build/platforms, including the caches of micromamba and Zig and the Wine prefix. linux.mk has
# the tests for ARM and musl.

.DEFAULT_GOAL := compile
.DELETE_ON_ERROR:
.SECONDARY:
.PHONY: compile wine

# The last version whose event loop has the coarse clock of Windows, which makes it the harder test.
CROSS_PYTHON ?= 3.12
TOP := $(CURDIR)/build/platforms
OUT := build/platforms/$(CROSS_PYTHON)
SITE := $(OUT)/site-packages

OURS := $(sort $(wildcard src/*/*.c))
SOURCES := $(OURS) $(patsubst %,vendor/hiredis/%.c,alloc read sds)
INPUTS := $(wildcard src/*/*.h) tests/platforms/Makefile
FLAGS := -std=c11 -O1 -DNDEBUG -Wall -Wextra -Werror -Isrc -isystem vendor

compile: $(OUT)/windows/_core.pyd $(OUT)/windows/portable $(OUT)/osx-arm64/_core.so $(OUT)/osx-64/_core.so
	@echo "Compiled and linked for Windows (x86-64) and macOS (arm64, x86-64), with CPython $(CROSS_PYTHON)"

# CPython for a conda platform. For macOS, only its headers are used.
$(OUT)/python/%/.made:
	@echo "Downloading CPython $(CROSS_PYTHON) for $*"
	@rm -rf $(@D)
	@CONDA_OVERRIDE_OSX=11.0 sh tools/conda.sh $(@D) --platform $* --no-pyc $(if $(filter osx-%,$*),--no-deps) \
	    python=$(CROSS_PYTHON)
	@rm -rf $(if $(filter win-%,$*),$(@D)/lib) # pip lands there, and would hide the standard library in Lib
	@touch $@

# One download at a time: they share micromamba's cache.
$(OUT)/python/osx-arm64/.made: | $(OUT)/python/win-64/.made
$(OUT)/python/osx-64/.made: | $(OUT)/python/osx-arm64/.made

# ---- Windows ----

# Not Zig, which takes minutes to build its own copy of the MinGW runtime.
MINGW := x86_64-w64-mingw32-gcc
WINDOWS := $(OUT)/python/win-64
WINDOWS_FLAGS := $(FLAGS) -DMS_WIN64 -isystem $(WINDOWS)/include -isystem $(WINDOWS)/include/python

$(OUT)/windows/%.o: %.c $(INPUTS) $(WINDOWS)/.made
	@mkdir -p $(@D)
	@$(MINGW) $(WINDOWS_FLAGS) -c $< -o $@

$(OUT)/windows/_core.pyd: $(SOURCES:%.c=$(OUT)/windows/%.o)
	@$(MINGW) -shared -static-libgcc $^ $(WINDOWS)/python$(subst .,,$(CROSS_PYTHON)).dll -lbcrypt -lws2_32 -o $@

# MSVC does not run here. This rejects what it lacks: GNU extensions and variable-length arrays. It also finds code that
# expects a 64-bit `long`.
$(OUT)/windows/portable: $(OURS) $(INPUTS) $(WINDOWS)/.made
	@mkdir -p $(@D)
	@clang --target=x86_64-w64-mingw32 -fms-extensions -fsyntax-only $(WINDOWS_FLAGS) \
	    -Wgnu -Wvla -Wpointer-arith -Wzero-length-array -Wshorten-64-to-32 -Wlanguage-extension-token $(OURS)
	@touch $@

# ---- macOS ----

ZIG := ZIG_GLOBAL_CACHE_DIR=$(TOP)/zig ZIG_LOCAL_CACHE_DIR=$(TOP)/zig $(PY) -m ziglang cc
TARGET_osx-arm64 := aarch64-macos.11.0
TARGET_osx-64 := x86_64-macos.11.0
MACOS = $(ZIG) -target $(TARGET_$*) $(FLAGS) -isystem $(OUT)/python/$*/include/python$(CROSS_PYTHON)

$(OUT)/osx-arm64/_core.so $(OUT)/osx-64/_core.so: $(OUT)/%/_core.so: $(SOURCES) $(INPUTS) $(OUT)/python/%/.made
	@mkdir -p $(@D)
	@$(MACOS) -E src/python/system.c >$(@D)/system.i
	@test "$$(grep -o 'clock_gettime(_CLOCK_[A-Z_]*' $(@D)/system.i)" = 'clock_gettime(_CLOCK_MONOTONIC_RAW' || \
	    { echo "Leases on macOS need CLOCK_MONOTONIC_RAW: its other clocks go back, or stop during sleep" >&2; exit 1; }
	@$(MACOS) -shared -Wl,-undefined,dynamic_lookup $(SOURCES) -o $@

# ---- Wine ----

$(SITE)/.made: requirements/smoke.txt
	@echo "Installing the test requirements for Windows"
	@rm -rf $(SITE)
	@$(PY) -m uv pip install --quiet --cache-dir $(TOP)/uv --python $(PY) --target $(SITE) --only-binary :all: \
	    --python-platform x86_64-pc-windows-msvc --python-version $(CROSS_PYTHON) --requirement $<
	@touch $@

wine: $(OUT)/windows/_core.pyd $(SITE)/.made
	@rm -rf $(SITE)/aioredlock_c
	@mkdir $(SITE)/aioredlock_c
	@tar -C aioredlock_c --exclude='*.so' --exclude=__pycache__ -cf - . | tar -C $(SITE)/aioredlock_c -xf -
	@cp $< $(SITE)/aioredlock_c
	@PYTHONDONTWRITEBYTECODE= PYTHONPYCACHEPREFIX=$(TOP)/pycache sh tools/wine.sh $(TOP)/wine \
	    $(PY) tests/platforms/across.py $(ARGS) -- \
	    env PYTHONPATH=$(CURDIR)/$(SITE) WINEPATH=$(CURDIR)/$(WINDOWS)/Library/bin wine $(CURDIR)/$(WINDOWS)/python.exe
