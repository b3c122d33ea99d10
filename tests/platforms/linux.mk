# Tests on Linux for aarch64, under QEMU, and on Linux with musl. The Makefile at the root installs the compilers and
# calls this one from there:
#
#   make -f tests/platforms/linux.mk TARGET=arm|musl PY=.venv/bin/python [ARGS='-k name']
#
# Everything goes to build/platforms, and a second run builds only what has changed.

.DEFAULT_GOAL := test
.DELETE_ON_ERROR:
.SECONDARY:
.PHONY: test c-tests simulator python-tests

TOP := build/platforms
OUT := $(TOP)/$(TARGET)
SCHEDULES ?= 1000
TRACED_SCHEDULES ?= 50

ifeq ($(TARGET),arm)
    TARGET_CC := aarch64-linux-gnu-gcc
    RUNNER := qemu-aarch64 -L /usr/aarch64-linux-gnu
    VERSION := 3.12
    WHEELS := aarch64-manylinux_2_28
else ifeq ($(TARGET),musl)
    TARGET_CC := musl-gcc
    RUNNER :=
    VERSION := 3.11
    WHEELS := x86_64-unknown-linux-musl
else
    $(error TARGET must be arm or musl)
endif

PREFIX := $(OUT)/python
SITE := $(PREFIX)/lib/python$(VERSION)/site-packages

test: c-tests simulator python-tests
	@echo "All tests passed on $(TARGET)"

# ---- C ----

CMOCKA := $(TOP)/cmocka
HIREDIS := $(patsubst %,$(OUT)/hiredis/%.o,alloc async hiredis net read sds)
SUBMAKE = $(MAKE) --no-print-directory CC=$(TARGET_CC) RUNNER='$(RUNNER)' HIREDIS_LIBS='$(HIREDIS)'

$(CMOCKA)/.made:
	@rm -rf $(@D)
	@sh tools/debian.sh $(@D) deb-src bookworm cmocka
	@tar -xf $(@D)/cmocka_*.orig.tar.xz -C $(@D) --strip-components=1
	@touch $@

$(OUT)/cmocka.o: $(CMOCKA)/.made
	@mkdir -p $(@D)
	@$(TARGET_CC) -w -O1 -D_GNU_SOURCE -I$(CMOCKA)/include -c $(CMOCKA)/src/cmocka.c -o $@ \
	    $(addprefix -DHAVE_,SIGNAL_H INTTYPES_H STRINGS_H MALLOC_H SIGLONGJMP STRSIGNAL)

$(OUT)/hiredis/%.o: vendor/hiredis/%.c
	@mkdir -p $(@D)
	@$(TARGET_CC) -O2 -w -fPIC -fvisibility=hidden -c $< -o $@

c-tests: $(OUT)/cmocka.o $(HIREDIS)
	+@$(SUBMAKE) -f tests/core/Makefile run OUT=$(OUT)/c CMOCKA_CFLAGS=-I$(CMOCKA)/include CMOCKA_LIBS=$<
	+@$(SUBMAKE) -f tests/fuzz/Makefile replay OUT=$(OUT)/replay

# A seed must repeat its run on any machine, so the traces are compared with the native ones, except for their timing.
TRACE = -k all -n $(TRACED_SCHEDULES) -s 1 -v | grep -v ' a minute$$'
simulator: c-tests
	+@$(SUBMAKE) -f tests/sim/Makefile build OUT=$(OUT)/sim
	@$(RUNNER) $(OUT)/sim/sim -k all -n $(SCHEDULES) -s 1 -c 2 >$(OUT)/sim.log || { cat $(OUT)/sim.log; exit 1; }
	@build/sim/sim $(TRACE) >$(OUT)/native.trace
	@$(RUNNER) $(OUT)/sim/sim $(TRACE) >$(OUT)/$(TARGET).trace
	@test -s $(OUT)/native.trace && cmp $(OUT)/native.trace $(OUT)/$(TARGET).trace || \
	    { echo "The same seeds trace differently on $(TARGET): see the rule in tests/sim/dice.h" >&2; exit 1; }
	@echo "The simulator passed $(SCHEDULES) schedules, and $(TRACED_SCHEDULES) have the same trace as the native build"

# ---- Python ----

# With -0, sys.executable is the script, so child processes work without a binfmt handler.
$(TOP)/arm/python/.made:
	@echo "Downloading CPython $(VERSION) for aarch64"
	@rm -rf $(@D)
	@sh tools/conda.sh $(@D) --platform linux-aarch64 --no-pyc python=$(VERSION)
	@printf '#!/bin/sh\nexec $(RUNNER) -0 "$$0" "$${0%%/*}/python$(VERSION)" "$$@"\n' >$(@D)/bin/python-qemu
	@chmod +x $(@D)/bin/python-qemu
	@touch $@

$(TOP)/musl/python/.made: tools/musl_python.sh
	@echo "Building CPython $(VERSION) for musl, which takes some minutes; the log is $(OUT)/python.log"
	@mkdir -p $(OUT)
	@sh $< $(OUT) >$(OUT)/python.log 2>&1 || { tail -n 40 $(OUT)/python.log; exit 1; }
	@touch $@

# The oldest patch release, because redis-py needs async-timeout before CPython 3.11.3.
INSTALL = $(PY) -m uv pip install --quiet --cache-dir $(TOP)/uv --python $(PY) --target $(SITE) --only-binary :all: \
    --no-deps --python-version $(VERSION).0 --requirement -

# zope.interface has no wheel for musl, and works without the extension module in the one for glibc.
$(SITE)/.made: requirements/smoke.txt $(PREFIX)/.made
	@echo "Installing the test requirements for $(TARGET)"
	@grep -v ^zope-interface $< | $(INSTALL) --python-platform $(WHEELS)
	@grep ^zope-interface $< | $(INSTALL) --python-platform $(WHEELS:%-unknown-linux-musl=%-manylinux_2_28)
	@touch $@

$(OUT)/extension/%.o: %.c $(wildcard src/*/*.h) $(PREFIX)/.made
	@mkdir -p $(@D)
	@$(TARGET_CC) -std=c11 -O2 -DNDEBUG -Wall -Wextra -Werror -fPIC -fvisibility=hidden -Isrc -isystem vendor \
	    -isystem $(PREFIX)/include/python$(VERSION) -c $< -o $@

$(OUT)/_core.so: $(patsubst %.c,$(OUT)/extension/%.o,$(sort $(wildcard src/*/*.c))) \
    $(patsubst %,$(OUT)/hiredis/%.o,alloc read sds)
	@$(TARGET_CC) -shared -pthread $^ -o $@

# The order-only prerequisite keeps the compilers from competing with tests that depend on wall-clock time.
python-tests: $(OUT)/_core.so $(SITE)/.made | simulator
	@rm -rf $(SITE)/aioredlock_c
	@mkdir $(SITE)/aioredlock_c
	@tar -C aioredlock_c --exclude='*.so' --exclude=__pycache__ -cf - . | tar -C $(SITE)/aioredlock_c -xf -
	@cp $< $(SITE)/aioredlock_c
	@PYTHONDONTWRITEBYTECODE= $(PY) tests/platforms/across.py $(ARGS) -- \
	    $(CURDIR)/$(PREFIX)/bin/$(if $(RUNNER),python-qemu,python3)
