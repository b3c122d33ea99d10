/* leave.h - tokens that were left: dead from then on (rule 3). The server is asked until nothing is owed.
 *
 * With a queue on the server a LEAVE deletes K, or gives it to the next process, and takes the token's entry
 * out of the queue. Else, and where a LEAVE fails, a RELEASE deletes K. */
#ifndef ARL_LEAVE_H
#define ARL_LEAVE_H

#include "waitq.h"

/* The wait queue leaves its token, whatever state that is in. Returns it, for what its holder wants of it;
 * NULL where the server knows nothing of it. */
struct arl_token *arl_leave(struct arl_engine *engine, struct arl_waitq *queue, arl_ns now);

/* The same after an error reply has ended all waiters: within the retry budget. */
void arl_leave_after_error(struct arl_engine *engine, struct arl_waitq *queue, arl_ns now);

/* The wait queue forgets its token, which K keeps until it expires. */
void arl_leave_alone(struct arl_engine *engine, struct arl_waitq *queue, arl_ns now);

/* A token that was left alone is released after all. 0, or ARL_ENOMEM. */
int arl_leave_lapsed(struct arl_engine *engine, struct arl_waitq *queue, const struct arl_lapsed *lapsed,
                     arl_ns now);

/* K is to stay free for `opening` (ns): RELEASE now, LEAVE afterwards, and nothing is tried before its
 * answer. */
void arl_leave_open(struct arl_token *token, arl_ns opening, arl_ns now);

/* K is to go to the next local waiter: a RELEASE, which bypasses the server's queue, with that waiter's TRY
 * right behind it. */
void arl_leave_to_successor(struct arl_token *token);

/* `releaser` gets the answer. Without one it ends when K must have expired, when the client would give up, or
 * when the release is deferred: whichever is first. */
void arl_leave_report_to(struct arl_engine *engine, struct arl_token *token, struct arl_handle *releaser,
                         arl_ns now);

/* The timer of a handle that waits for its release fired. */
void arl_leave_releaser_due(struct arl_engine *engine, struct arl_handle *releaser, arl_ns now);

/* K holds a newer token, so none of the failed attempts before it: those need no release. */
void arl_leave_drop_precautions(struct arl_waitq *queue, arl_ns now);

/* Sends what is due, frees what is done. */
void arl_leave_step(struct arl_engine *engine, struct arl_waitq *queue, arl_ns now);

/* When (ns) it has something to do next by itself. */
arl_ns arl_leave_deadline(const struct arl_engine *engine, const struct arl_waitq *queue);

/* Do waiters wait for an answer about a token that was left? */
bool arl_leave_is_awaited(const struct arl_waitq *queue);

/* The answer to a RELEASE or LEAVE. */
void arl_leave_answered(struct arl_engine *engine, struct arl_token *token, const struct arl_request *request,
                        enum arl_outcome outcome, int64_t value, arl_ns now);

/* The server answers again: what it has refused goes out now. */
void arl_leave_hurry(struct arl_waitq *queue, arl_ns now);

/* An older command of the token was answered, or can only be executed soon: K may hold the token that much
 * longer. */
void arl_leave_prolonged(struct arl_token *token, arl_ns now);

/* The connection is gone; called before the outbox forgets what was unanswered. */
void arl_leave_cut(struct arl_token *token, arl_ns now);

/* Those that wait for a release end for whom this ends it. */
void arl_leave_fail(struct arl_engine *engine, struct arl_waitq *queue, const struct arl_failure *failure,
                    arl_ns now);

/* Frees the token, whatever is owed. */
void arl_leave_forget(struct arl_engine *engine, struct arl_token *token);

#endif
