/* watchdog.h - the model of the watchdog thread, which renews leases for a blocked loop over a temporary
 * connection. It stops while its process is suspended. The engine decides what to renew (arl_overdue). */
#ifndef SIM_WATCHDOG_H
#define SIM_WATCHDOG_H

#include "net.h"

struct process;

struct watchdog {
    struct alarm check;   /* This fires when the thread wakes. */
    struct alarm connect; /* This fires when its connection attempt succeeds or fails. */
    arl_ns due_at;        /* The local time at which a renewal becomes overdue. */
    struct conn *conn;
    struct message replies[KEYS_MAX]; /* With protection, these replies wait for their barrier. */
    int reply_count;
    int64_t acknowledged; /* The reply to WAIT. */
    bool hindered;        /* A fault has affected the thread during this stall. */
    arl_ns loop_ran_at;   /* The local time of the loop's last sign of life before this stall. */
};

void watchdog_start(struct process *process);

/* Schedules the thread's next check. Call it whenever that time may have changed. */
void watchdog_arm(struct sim *sim, struct process *process);

/* Handles a reply on the thread's connection. */
void watchdog_reply(struct sim *sim, struct process *process, const struct message *message);

/* Breaks the thread's connection. Returns false if there is none. */
bool watchdog_disconnect(struct sim *sim, struct process *process);

/* Converts a renewal of this thread or the rescue thread to a message. */
struct message watchdog_message_of(const struct sim *sim, const struct arl_command *command);
/* Converts such a message back to a command, whose token points to `id`. */
struct arl_command watchdog_command_of(struct sim *sim, const struct message *message,
                                       uint8_t id[ARL_TOKEN_SIZE]);

/* Stops the thread when its process dies. */
void watchdog_stop(struct sim *sim, struct process *process);

#endif
