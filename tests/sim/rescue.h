/* rescue.h - the model of the rescue thread (src/rescue). It needs no GIL, so only a suspension stops it. */
#ifndef SIM_RESCUE_H
#define SIM_RESCUE_H

#include "net.h"

struct task;

struct rescue {
    bool allowed; /* The session has had a lock connection. */
    /* The local time of the next check, or ARL_NEVER. It is in the past during an attempt. */
    arl_ns check_at;
    struct alarm check, connect, timeout;
    /* The end of the latest failed attempt, or of the latest period in which the thread was not allowed. */
    arl_ns hindered_until;

    bool attempting; /* An attempt is in progress, which the remaining fields describe. */
    bool failed;
    arl_ns began_at;      /* When the attempt began. */
    arl_ns reply_timeout; /* How long the attempt waits for its next step. */
    struct conn *conn;    /* This is NULL while the thread connects. */
    int unanswered;
    struct message positive[KEYS_MAX];
    int positive_count;
    struct arl_barrier_replies barrier;
};

void rescue_start(struct process *process);

/* Enables the thread once the lock connection has opened, as src/python/rescuing.c does. */
void rescue_allow(struct sim *sim, struct process *process);
/* Disables the thread and discards its attempt when the lock connection is replaced. */
void rescue_forbid(struct sim *sim, struct process *process);

/* Schedules a check for a hold that has just begun, as src/python/acquire.c does. */
void rescue_notify(struct sim *sim, const struct task *task);

void rescue_reply(struct sim *sim, struct process *process, const struct message *message);

/* Breaks the attempt's connection. Returns false if there is none. */
bool rescue_disconnect(struct sim *sim, struct process *process);

#endif
