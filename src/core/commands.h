/* commands.h - builds the command for each verb, and handles replies and pushes. */
#ifndef ARL_COMMANDS_H
#define ARL_COMMANDS_H

#include "waitq.h"

/* Marks the request as written at `now`, and fills in `out`. */
void arl_command_sent(struct arl_engine *engine, struct arl_request *request, arl_ns now,
                      struct arl_command *out);

/* Fills in `out` from a request that has been written. */
void arl_command_describe(struct arl_request *request, struct arl_command *out);

/* Handles the reply to a request that has been removed from the outbox. */
void arl_command_on_reply(struct arl_engine *engine, struct arl_request *request, enum arl_outcome outcome,
                          int64_t value, arl_ns now);

/* Handles a positive reply to the token's command that a barrier has rejected (barrier.h). */
void arl_command_rejected(struct arl_engine *engine, struct arl_token *token,
                          const struct arl_verdict *verdict, arl_ns now);

/* Handles a push: K was granted to `token`, or, if `token` is NULL, something about K has changed. */
void arl_command_on_push(struct arl_engine *engine, struct arl_waitq *queue, const uint8_t *token,
                         arl_ns now);

/* Handles a disconnect for this wait queue. Call it before the outbox clears the unanswered requests. */
void arl_command_on_disconnect(struct arl_engine *engine, struct arl_waitq *queue, arl_ns now);

#endif
