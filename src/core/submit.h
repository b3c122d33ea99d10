/* submit.h - scripts that the engine sends for its owner without knowing what they mean. See arl_submit. */
#ifndef ARL_SUBMIT_H
#define ARL_SUBMIT_H

#include "data.h"

/* Its request is written at `now`: fills in `out`. */
void arl_submission_sent(struct arl_engine *engine, struct arl_request *request, arl_ns now,
                         struct arl_command *out);

void arl_submission_answered(struct arl_engine *engine, struct arl_request *request, enum arl_outcome outcome,
                             arl_ns now);

/* The connection is gone; called before the outbox forgets what was unanswered. */
void arl_submissions_cut(struct arl_engine *engine);

/* There is a new connection. */
void arl_submissions_resume(struct arl_engine *engine, arl_ns now);

void arl_submissions_fail(struct arl_engine *engine, const struct arl_failure *failure);

/* False: there is no event. */
bool arl_submissions_next_event(struct arl_engine *engine, struct arl_event *out);

void arl_submissions_free(struct arl_engine *engine);

#endif
