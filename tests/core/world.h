/* world.h - an engine in virtual time, whose outputs are written down as a trace.
 *
 * Each output is "<ms> <what>" and a semicolon: commands as "TRY t1 10000" (key, where it is not "k", in
 * front; "whole" behind, where the script's text is sent), events as "granted A", "A lost expired",
 * "extended A done", "reset", "slow". Tokens are t1, t2, .. in the order in which they were drawn. Tests
 * compare whole traces. A script is "SCRIPT 0 a": its number and the first byte of its body. */
#ifndef WORLD_H
#define WORLD_H

#include "assertions.h"
#include "core/arl.h"

struct world {
    struct arl_engine *engine;
    arl_ns now; /* ns; 0 ms of a trace is world_open */
    int tokens;
    uint8_t written[256][ARL_TOKEN_SIZE]; /* each token as its commands had it, by its number */
    bool no_entropy;
    long blocks;                     /* of memory that are out */
    long fail_after;                 /* so many allocations succeed, then all fail; -1: never */
    struct arl_handle *handles[256]; /* those that were not dropped */
    char trace[16384];
    size_t length;
};

#define POLLING 0
#define LISTENER 0xA1

/* A fresh world with a connection; `listener` as for arl_connected. / Ends it: no memory may be left. */
void world_open(struct world *world, uint64_t listener);
void world_close(struct world *world);

/* What an acquire with a lease of 10 s wants that is renewed, without a limit. */
struct arl_acquire_options world_want(void);

struct arl_handle *world_acquire(struct world *world, const struct arl_acquire_options *want,
                                 const char *owner);

void world_drop(struct world *world, struct arl_handle *handle);

/* A handle that holds "k" by its TRY; nothing of that is in the trace. */
struct arl_handle *world_hold(struct world *world, const struct arl_acquire_options *want, const char *owner);

/* The oldest unanswered command is answered. */
void world_answer(struct world *world, int64_t value);
void world_error(struct world *world, enum arl_outcome outcome);

/* The server pushes that token t<number> has "k"; 0: "- k". */
void world_push(struct world *world, int number);

/* Takes what comes out. / Time passes, with a tick whenever the engine wants one. */
void world_drain(struct world *world);
void world_run(struct world *world, int ms);

/* Compares what came out since the last call. */
void world_expect(struct world *world, const char *expected);

#endif
