/* barrier.h - failover protection. WAIT and TERM follow each batch of commands, and decide whether the
 * batch's positive replies count, and whether its "K is taken" replies mean that the lock has a holder. Used
 * only after arl_protect; docs/internals/core.md has the safety argument.
 *
 * A request with a positive reply stays ARL_UNANSWERED until the barrier decides, so a disconnect or a
 * cancellation needs no special case. */
#ifndef ARL_BARRIER_H
#define ARL_BARRIER_H

#include "data.h"

/* Returns the request to write next, or NULL. `next` is the outbox's choice. */
struct arl_request *arl_barrier_next(struct arl_engine *engine, struct arl_request *next);

/* Replaces arl_command_sent when protection is enabled. */
void arl_barrier_sent(struct arl_engine *engine, struct arl_request *request, arl_ns now,
                      struct arl_command *out);

/* Intercepts the reply to a command about a key. Returns false if the reply counts at once. */
bool arl_barrier_intercept(struct arl_engine *engine, struct arl_request *request, int64_t value, arl_ns now);

/* Handles the reply to WAIT or TERM. */
void arl_barrier_on_reply(struct arl_engine *engine, struct arl_request *request, enum arl_outcome outcome,
                          int64_t value, arl_ns now);

/* Returns the earliest write time (ns) of a command whose positive reply counts; ARL_NEVER if none counts. */
arl_ns arl_barrier_valid_from(const struct arl_engine *engine, const struct arl_barrier_replies *replies,
                              arl_ns now);

#endif
