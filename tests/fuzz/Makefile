# The fuzzers: each fuzz_<target>.c, linked with src/core (resp: with src/resp and hiredis too) and either with
# libFuzzer or with replay.c. Called by the Makefile at the root, from there:
#
#   make -f tests/fuzz/Makefile fuzz [FUZZ_SECONDS=60] [FUZZ_TARGETS="resp engine"] [FUZZ_CC=clang]
#   make -f tests/fuzz/Makefile replay|compile [SANITIZE=address,undefined] [WERROR=1] [RUNNER=emulator]
#   make -f tests/fuzz/Makefile minimise
#
# tests/fuzz/corpus.tar.gz holds inputs that reach all that was reached, a folder for each target; it is unpacked into
# build/fuzz/kept. What `fuzz` finds goes to build/fuzz/corpus, and `minimise` makes a new archive from both. An input
# that fails lies in build/fuzz afterwards.

.DEFAULT_GOAL := replay
include build/hiredis.mk

FUZZ_TARGETS ?= resp engine
FUZZ_SECONDS ?= 60
FUZZ_CC ?= clang
FUZZ_ARGS ?=

comma := ,
FOUND := build/fuzz/corpus
KEPT := build/fuzz/kept
ifdef FUZZER
    OUT := build/fuzz
    CC := $(FUZZ_CC)
    MODE := -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=all -fno-omit-frame-pointer
    LINK := -fsanitize=fuzzer
else
    OUT := build/replay$(if $(SANITIZE),-$(subst $(comma),-,$(SANITIZE)))$(if $(WERROR),-$(notdir $(CC)))
    DRIVER := $(OUT)/tests/fuzz/replay.o
    ifdef SANITIZE
        MODE := -fsanitize=$(SANITIZE) -fno-sanitize-recover=all -fno-omit-frame-pointer
    endif
endif

FLAGS := -std=c11 -Wall -Wextra $(if $(WERROR),-Werror) -O2 -g -Isrc -Itests/fuzz $(HIREDIS_CFLAGS) \
    -MMD -MP $(CFLAGS)

CORE := $(patsubst %.c,$(OUT)/%.o,$(sort $(wildcard src/core/*.c)))
RESP := $(patsubst %.c,$(OUT)/%.o,$(sort $(wildcard src/resp/*.c)))
PROGRAMS := $(addprefix $(OUT)/fuzz_,$(FUZZ_TARGETS))

.PHONY: fuzz replay compile minimise
.SECONDARY:

$(OUT)/%.o: %.c build/hiredis.mk
	@mkdir -p $(@D)
	@$(CC) $(FLAGS) $(MODE) -c $< -o $@

$(OUT)/fuzz_resp: $(RESP)
$(OUT)/fuzz_resp: LIBS := $(HIREDIS_LIBS)

$(OUT)/fuzz_%: $(OUT)/tests/fuzz/fuzz_%.o $(CORE) $(DRIVER)
	@$(CC) $(MODE) $(LINK) $^ $(LIBS) -o $@

compile: $(PROGRAMS)

$(KEPT)/.unpacked: tests/fuzz/corpus.tar.gz
	@rm -rf $(KEPT); mkdir -p $(KEPT)
	@tar -xzf $< -C $(KEPT)
	@touch $@

replay: compile $(KEPT)/.unpacked
	@for target in $(FUZZ_TARGETS); do \
	    log=$(OUT)/fuzz_$$target.log; \
	    $(RUNNER) $(OUT)/fuzz_$$target $(KEPT)/$$target >$$log 2>&1 || { tail -n 60 $$log; exit 1; }; \
	    printf 'fuzz_%-27s %s\n' $$target "$$(tail -n 1 $$log)"; \
	done

# One after another, each for FUZZ_SECONDS; stops at the first input that fails.
fuzz: $(KEPT)/.unpacked
	@$(MAKE) --no-print-directory -f tests/fuzz/Makefile compile FUZZER=1
	@for target in $(FUZZ_TARGETS); do \
	    mkdir -p $(FOUND)/$$target; \
	    build/fuzz/fuzz_$$target -max_total_time=$(FUZZ_SECONDS) -timeout=20 -rss_limit_mb=2048 -print_final_stats=1 \
	        -artifact_prefix=build/fuzz/$$target- -max_len=4096 $(FUZZ_ARGS) \
	        $(FOUND)/$$target $(KEPT)/$$target >build/fuzz/$$target.log 2>&1 || \
	        { tail -n 60 build/fuzz/$$target.log; exit 1; }; \
	    printf '%-8s %s inputs, coverage %s\n' $$target \
	        "$$(sed -n 's/^stat::number_of_executed_units: *//p' build/fuzz/$$target.log)" \
	        "$$(sed -n 's/.*DONE *cov: \([0-9]*\).*/\1/p' build/fuzz/$$target.log)"; \
	done

# Few and short inputs that reach all places that were reached, however often.
minimise: $(KEPT)/.unpacked
	@$(MAKE) --no-print-directory -f tests/fuzz/Makefile compile FUZZER=1
	@rm -rf build/fuzz/minimal
	@for target in $(FUZZ_TARGETS); do \
	    new=build/fuzz/minimal/$$target; mkdir -p $$new $(FOUND)/$$target $(KEPT)/$$target; \
	    build/fuzz/fuzz_$$target -merge=1 -use_counters=0 -max_len=4096 $$new $(KEPT)/$$target $(FOUND)/$$target \
	        2>build/fuzz/merge.log || exit 1; \
	    printf '%-8s %s inputs, %s bytes\n' $$target "$$(ls $$new | wc -l)" "$$(cat $$new/* | wc -c)"; \
	done
	@tar --sort=name --owner=0 --group=0 --mtime=@0 -czf tests/fuzz/corpus.tar.gz -C build/fuzz/minimal $(FUZZ_TARGETS)

-include $(shell find $(OUT) -name '*.d' 2>/dev/null)
