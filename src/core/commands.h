/* commands.h - what is written for each verb, and what an answer or a push means. */
#ifndef ARL_COMMANDS_H
#define ARL_COMMANDS_H

#include "waitq.h"

/* The request is written at `now`: fills in `out`. */
void arl_command_sent(struct arl_engine *engine, struct arl_request *request, arl_ns now,
                      struct arl_command *out);

/* Fills in `out` with a request that was written. */
void arl_command_describe(struct arl_request *request, struct arl_command *out);

/* The answer to a request that was taken out of the outbox. */
void arl_command_answered(struct arl_engine *engine, struct arl_request *request, enum arl_outcome outcome,
                          int64_t value, arl_ns now);

/* The token's command got a positive reply that does not count (barrier.h). */
void arl_command_rejected(struct arl_engine *engine, struct arl_token *token,
                          const struct arl_verdict *verdict, arl_ns now);

/* The server says that it gave K to this token, or, with NULL, that something about K has changed. */
void arl_command_pushed(struct arl_engine *engine, struct arl_waitq *queue, const uint8_t *token, arl_ns now);

/* The connection is gone, for this wait queue; called before the outbox forgets what was unanswered. */
void arl_command_cut(struct arl_engine *engine, struct arl_waitq *queue, arl_ns now);

#endif
