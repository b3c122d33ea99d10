/* sim.h - one schedule, in which several engines and polling clients use a server over a network.
 *
 *  A 64-bit seed determines everything. Each part has its own file: plan, clock, agenda and dice; server
 * and net; process, task, script, watchdog, rescue, address and poller; fault; and ledger, judge_* and coverage.
 * Failover schedules add node, replication and failover.
 *
 *  In all these files, K is a lock's key and Q is its queue. Times and durations are in nanoseconds. A
 * time is true time, which is the server's, unless it is called local, which means on the clock of a
 * process. */
#ifndef SIM_SIM_H
#define SIM_SIM_H

#include <stddef.h>

#include "agenda.h"
#include "coverage.h"
#include "failover.h"
#include "fault.h"
#include "judge.h"
#include "ledger.h"
#include "net.h"
#include "plan.h"
#include "poller.h"
#include "process.h"
#include "replication.h"
#include "script.h"
#include "server.h"

struct sim {
    uint64_t seed;
    enum kind kind;
    arl_ns now; /* The current true time. */
    struct agenda agenda;
    struct dice dice;
    struct plan plan;
    struct server server;
    struct server old_primary; /* The previous primary, which some processes may still use. */
    /* It rejects commands, because it has no replica and min-replicas-to-write is set. */
    bool old_primary_rejects;
    /* The number of failovers so far. In a failover schedule, it is the index of the primary's host. */
    int latest_primary;
    struct alarm expiry;      /* This fires when the server's next key expires. */
    arl_ns silent_until;      /* Until then, the server executes nothing, but its clock runs. */
    arl_ns refuses_until;     /* Until then, the server replies with `refusal`. */
    arl_ns backoff_until;     /* Until then, an engine may still back off after those replies. */
    enum arl_outcome refusal; /* The error with which the server replies. */
    int rate_limit;           /* The number of commands per second that it executes nevertheless. */
    int admitted;             /* The number of commands that have arrived in the second `admitted_in`. */
    arl_ns admitted_in;       /* This is in whole seconds. */
    /* The names are "k0", "k1" and so on, padded to the plan's key length. */
    char key_names[KEYS_MAX][KEY_LENGTH_MAX + 1];
    struct replication replication; /* This replaces `server` and `old_primary` in a failover schedule. */
    arl_ns primary_since;           /* When the primary last changed or lost data, or 0. */
    bool seen[SEEN_KINDS];
    bool overlapped; /* A key has had two holders. */
    struct net net;
    struct process processes[PROCESSES_MAX];
    struct poller pollers[POLLERS_MAX];
    struct ledger ledger;
    struct scripts scripts;
    struct faults faults;
    struct key_record records[KEYS_MAX];
    struct alarm end;   /* This fires when faults and new acquires stop. */
    struct alarm bound; /* This fires when everything must have finished. */
    bool ending;        /* The alarm `end` has fired. */
    bool tracing;
    unsigned judges;         /* The enabled checkers, as bits of enum judge. */
    enum judge failed_judge; /* The checker that has found a violation, or JUDGE_NONE. */
    bool stopped;            /* The schedule cannot continue, whichever checkers are enabled. */
    int acquisitions;        /* The number of holds that tasks have begun. */
    int queued;              /* The number of grants by the server's queue. */
    int faults_happened;     /* The number of faults that had something to affect. */
    int stalls;              /* The number of times that a loop was blocked. */
    int late_ticks;          /* The number of ticks after a loop was blocked twice in a row. */
    int watchdog_renewals;   /* The number of renewals by watchdog threads. */
    uint64_t sets;           /* How often a key was set to a token, which yields the fencing tokens. */
    long steps;              /* The number of alarms that have fired. */
};

/* Runs the schedule of a seed. Returns 0, or 1 after it has printed a violation and set sim->failed_judge.
 * Zero `sim` before the first schedule, and reuse it for the others. */
int sim_run(struct sim *sim, uint64_t seed, enum kind kind, bool brief);

/* Returns whether the schedule had enough acquisitions and faults to count. */
bool sim_counts(const struct sim *sim);

/* Frees the memory that is kept between schedules. */
void sim_free(struct sim *sim);

/* Returns the index of a command's key, which is the digit in its name. */
static inline uint8_t sim_key_of(const struct arl_command *command)
{
    return (uint8_t)(command->key[1] - '0');
}

/* Returns the latest primary. */
struct server *sim_primary(struct sim *sim);

/* Returns the server of a connection. Late commands for any earlier primary go to `old_primary`. */
struct server *sim_server_of(struct sim *sim, const struct conn *conn);
/* Executes a command on this server, without faults. */
struct server_answer sim_execute_on(struct sim *sim, struct server *server,
                                    const struct server_command *command);

/* Executes a command that has arrived on the connection, unless a fault replaces the reply with an error. */
struct server_answer sim_execute(struct sim *sim, struct conn *conn, const struct message *message);

/* Schedules the next expiry. Call it after changing the server's keys without a command. */
void sim_arm_expiry(struct sim *sim);

/* Records that the order of this key's queue, or a push about the key, was lost. */
void sim_disturb_key(struct sim *sim, int key);

/* Reports a violation. The first one of an enabled checker is printed and ends the schedule. */
void sim_violation(struct sim *sim, enum judge judge, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Stops a schedule that would never end, and reports that as a violation of liveness. */
void sim_stop(struct sim *sim, const char *why, int process);

/* Prints one line of the trace, after the current time. */
void sim_note(const struct sim *sim, const char *format, ...) __attribute__((format(printf, 2, 3)));

#define NOTE(sim, ...)                                                                                       \
    do {                                                                                                     \
        if ((sim)->tracing)                                                                                  \
            sim_note(sim, __VA_ARGS__);                                                                      \
    } while (0)

#endif
