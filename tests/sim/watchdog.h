/* standby.h - the thread that renews for a blocked loop, over a connection of its own that exists only
 * meanwhile. A stopped process stops it too. What is to be renewed is the core's to say (arl_overdue). */
#ifndef SIM_WATCHDOG_H
#define SIM_WATCHDOG_H

#include "net.h"

struct process;

struct watchdog {
    struct alarm check;   /* it wakes */
    struct alarm connect; /* its connection is made, or cannot be */
    arl_ns due_at;        /* ns, local: something is overdue then */
    struct conn *conn;
    struct message replies[KEYS_MAX]; /* with protection: those that wait for their barrier */
    int reply_count;
    int64_t acknowledged;  /* the reply to WAIT */
    bool hindered;         /* in this stall something kept it from its work */
    arl_ns stall_began_at; /* ns, true: when this stall began */
};

void watchdog_start(struct process *process);

/* The time of its next check may have changed. */
void watchdog_arm(struct sim *sim, struct process *process);

/* A reply arrived on its connection. */
void watchdog_reply(struct sim *sim, struct process *process, const struct message *message);

/* Its connection is cut, if it has one. True where it had. */
bool watchdog_disconnect(struct sim *sim, struct process *process);

/* Convert a renewal of this thread or the rescue thread to a message, and back. The command points to `id`. */
struct message watchdog_message_of(const struct sim *sim, const struct arl_command *command);
struct arl_command watchdog_command_of(struct sim *sim, const struct message *message,
                                       uint8_t id[ARL_TOKEN_SIZE]);

/* The process is gone. */
void watchdog_stop(struct sim *sim, struct process *process);

#endif
