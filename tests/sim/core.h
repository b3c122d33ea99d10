/* core.h - the core that a process runs: today's, or that of an earlier release. Each is compiled with its own headers, and
 * core.c once with each of them, so no other file depends on where either keeps what. */
#ifndef SIM_CORE_H
#define SIM_CORE_H

#include "core/arl.h"

/* The functions of arl.h that a process calls. */
/* clang-format off */
#define CORE_FUNCTIONS(F) \
    F(new) F(del) F(close) F(acquire) F(confirm) F(remaining) F(release) F(extend) F(drop) F(state) F(token) \
    F(connected) F(disconnected) F(awaited) F(reply) F(push) F(tick) F(next) \
    F(overdue)
/* clang-format on */

struct arl_barrier_replies; /* earlier releases do not declare it */

struct core {
#define F(name) __typeof__(arl_##name) *name;
    CORE_FUNCTIONS(F)
#undef F
    /* As arl_set_client and arl_unreachable have it; `failures`: so many dials in a row have failed now. */
    void (*set_client)(struct arl_engine *engine, arl_ns reply_timeout, arl_ns connect_timeout,
                       arl_ns backoff, uint32_t retries, bool repeats);
    void (*unreachable)(struct arl_engine *engine, bool final, int failures, arl_ns since, arl_ns now);
    void (*redirect)(struct arl_engine *engine, struct arl_command *out, arl_ns now);
    bool (*renewed)(struct arl_engine *engine, const struct arl_command *command, enum arl_outcome outcome,
                    int64_t value, const struct arl_barrier_replies *barrier, arl_ns now);
    bool oldest; /* of commit 0649f82: no heartbeat keys, and long pauses after errors */

    /* For the judges, who look without changing anything: */

    /* Until when (ns, local) it believes in the lease of this handle; 0 when that holds none. / When (ns, local) the
     * loop's own newest command was written that confirmed the lease. */
    arl_ns (*valid_until)(const struct arl_handle *handle);
    arl_ns (*last_confirmed_at)(const struct arl_handle *handle);
    /* The token by which it wants a key now, or has it; NULL. / The n-th, from 0, of those that it is leaving; NULL. */
    const uint8_t *(*wanted_token)(const struct arl_engine *engine, const char *key);
    const uint8_t *(*retired_token)(const struct arl_engine *engine, const char *key, int n);
    bool (*is_idle)(const struct arl_engine *engine);

    /* What both have to agree on: the sizes and the last names of what is passed. */
    int contract[10];
};

extern const struct core core_current;

/* Of commits 0649f82 and 6e18bed; all NULL in a build without the git history. */
#define CORE_RELEASES 2
extern const struct core *const core_releases[CORE_RELEASES];

#endif
