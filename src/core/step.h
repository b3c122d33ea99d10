/* step.h - advances a wait queue. Call arl_step after every change to the queue. */
#ifndef ARL_STEP_H
#define ARL_STEP_H

#include "waitq.h"

/* Performs the work that is due, updates the waiters' timeouts and sets the queue's timer. Frees the wait
 * queue if it is idle. */
void arl_step(struct arl_engine *engine, struct arl_waitq *queue, arl_ns now);

/* Starts a backoff after an attempt has found K taken or got an error reply. */
void arl_step_back_off(struct arl_engine *engine, struct arl_waitq *queue, arl_ns now);

#endif
