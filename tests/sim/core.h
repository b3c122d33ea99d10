/* core.h - the engine that a process runs, which is the current one or that of an earlier release. core.c
 * is compiled once with the headers of each version, so no other file depends on a version's data layout. */
#ifndef SIM_CORE_H
#define SIM_CORE_H

#include "core/arl.h"

/* These are the functions of arl.h that a process calls. */
/* clang-format off */
#define CORE_FUNCTIONS(F) \
    F(new) F(del) F(close) F(acquire) F(confirm) F(remaining) F(release) F(extend) F(drop) F(state) F(token) \
    F(connected) F(disconnected) F(awaited) F(reply) F(push) F(tick) F(next) \
    F(overdue)
/* clang-format on */

struct arl_barrier_replies; /* Earlier releases do not declare this. */

struct core {
#define F(name) __typeof__(arl_##name) *name;
    CORE_FUNCTIONS(F)
#undef F
    /* Calls arl_set_client with the arguments that this version takes. */
    void (*set_client)(struct arl_engine *engine, arl_ns reply_timeout, arl_ns connect_timeout,
                       arl_ns backoff, uint32_t retries, bool repeats);
    /* Calls arl_unreachable. `failures` is the number of connection attempts that have failed in a row. */
    void (*unreachable)(struct arl_engine *engine, bool final, int failures, arl_ns since, arl_ns now);
    void (*redirect)(struct arl_engine *engine, struct arl_command *out, arl_ns now);
    bool (*renewed)(struct arl_engine *engine, const struct arl_command *command, enum arl_outcome outcome,
                    int64_t value, const struct arl_barrier_replies *barrier, arl_ns now);
    /* This is commit 0649f82, which has no heartbeat keys and backs off for long after errors. */
    bool oldest;

    /* The checkers use the remaining functions, which do not change the engine. */

    /* Returns the local time until which the handle's lease is valid, or 0 if it has no lease. */
    arl_ns (*valid_until)(const struct arl_handle *handle);
    /* Returns the local time at which the loop wrote its latest command that confirmed the lease. Earlier
     * releases count stall_limit from then. This is NULL for the current engine. */
    arl_ns (*last_confirmed_at)(const struct arl_handle *handle);
    /* Returns the token with which the engine waits for the key or holds it, or NULL. */
    const uint8_t *(*wanted_token)(const struct arl_engine *engine, const char *key);
    /* Returns the n-th token, counted from 0, that the engine is still releasing, or NULL. */
    const uint8_t *(*retired_token)(const struct arl_engine *engine, const char *key, int n);
    bool (*is_idle)(const struct arl_engine *engine);

    /* The sizes and last enum values of the arguments, on which all versions must agree. */
    int contract[10];
};

extern const struct core core_current;

/* Advances the current engine's request number, as if it had sent so many more commands. It has no effect while a
 * request is unanswered, because no request lives that long. */
void core_skip_requests(struct arl_engine *engine, uint32_t count);

/* The earlier engines are those of commits 0649f82 and 6e18bed. They are NULL in a build without the git
 * history. */
#define CORE_RELEASES 2
extern const struct core *const core_releases[CORE_RELEASES];

#endif
