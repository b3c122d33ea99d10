/* submit.h - the caller's scripts, which the engine sends without interpreting them. See arl_submit. */
#ifndef ARL_SUBMIT_H
#define ARL_SUBMIT_H

#include "data.h"

/* Marks the submission's request as written at `now`, and fills in `out`. */
void arl_submission_sent(struct arl_engine *engine, struct arl_request *request, arl_ns now,
                         struct arl_command *out);

void arl_submission_on_reply(struct arl_engine *engine, struct arl_request *request, enum arl_outcome outcome,
                             arl_ns now);

/* Handles a disconnect. Call it before the outbox clears the unanswered requests. */
void arl_submissions_on_disconnect(struct arl_engine *engine);

/* Queues the unsent submissions on a new connection. */
void arl_submissions_resume(struct arl_engine *engine, arl_ns now);

void arl_submissions_fail(struct arl_engine *engine, const struct arl_failure *failure);

/* Takes the next ARL_EVENT_SCRIPT. Returns false if there is none. */
bool arl_submissions_next_event(struct arl_engine *engine, struct arl_event *out);

void arl_submissions_free(struct arl_engine *engine);

#endif
