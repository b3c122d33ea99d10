/* rescue.h - the model of the rescue thread (src/rescue). It needs no GIL, so only a suspension stops it. */
#ifndef SIM_RESCUE_H
#define SIM_RESCUE_H

#include "net.h"

struct task;

struct rescue {
    bool allowed;    /* the session has had a lock connection */
    int primary;     /* the server of the latest one */
    arl_ns check_at; /* ns, local, or ARL_NEVER; in the past during an attempt */
    struct alarm check, connect, timeout;
    arl_ns hindered_until; /* ns, true: the end of the latest failed attempt or period without coverage */

    bool attempting; /* the remaining fields describe this attempt */
    bool failed;
    arl_ns began_at;      /* ns, true */
    arl_ns reply_timeout; /* ns */
    struct conn *conn;    /* NULL while it connects */
    int unanswered;
    struct message positive[KEYS_MAX];
    int positive_count;
    struct arl_barrier_replies barrier;
};

void rescue_start(struct process *process);

/* The lock connection has opened, or is replaced by another: see src/python/rescuing.c. */
void rescue_allow(struct sim *sim, struct process *process);
void rescue_forbid(struct sim *sim, struct process *process);

/* Schedules a check for a hold that has just begun, as src/python/acquire.c does. */
void rescue_notify(struct sim *sim, const struct task *task);

void rescue_reply(struct sim *sim, struct process *process, const struct message *message);

/* Breaks the attempt's connection. Returns false if there is none. */
bool rescue_disconnect(struct sim *sim, struct process *process);

#endif
