/* sim.h - one schedule: a fleet of engines, foreign pollers, a server and the network between them.
 *
 * Everything follows from a 64-bit seed. What a schedule is made of has a file each: plan, clock, agenda and
 * dice; server and net; process (an engine, its loop and its connection), task (a user of it), script,
 * standby, rescue, poller; fault; ledger (every token and what became of it); judge_*; coverage. Failover schedules add
 * node, replication and failover. */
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
    arl_ns now; /* ns: true time, which is the server's */
    struct agenda agenda;
    struct dice dice;
    struct plan plan;
    struct server server;
    struct server old_primary; /* the master before it, which some processes take for the master still */
    bool old_primary_rejects;  /* it has no replica, and min-replicas-to-write is set */
    int latest_primary; /* how many there were before this one; in a failover schedule, the primary's index */
    struct alarm expiry;      /* the next key of the server's ends */
    arl_ns silent_until;      /* ns: until then the server executes nothing; its clock goes on */
    arl_ns refuses_until;     /* ns: until then it answers everything with .. */
    arl_ns backoff_until;     /* ns: until then somebody may still pause for that */
    enum arl_outcome refusal; /* .. this error */
    int rate_limit;           /* .. except so many commands in each second, .. */
    int admitted;             /* .. of which so many came .. */
    arl_ns admitted_in;       /* .. in this second */
    char key_names[KEYS_MAX][KEY_LENGTH_MAX + 1]; /* "k0", "k1", .., padded to the plan's length */
    struct replication replication;               /* replaces `server` and `former` in a failover schedule */
    arl_ns primary_since; /* ns: when its primary last changed or lost data; 0: never */
    bool seen[SEEN_KINDS];
    bool overlapped; /* two holders had one key */
    struct net net;
    struct process processes[PROCESSES_MAX];
    struct poller pollers[POLLERS_MAX];
    struct ledger ledger;
    struct scripts scripts;
    struct faults faults;
    struct key_record records[KEYS_MAX];
    struct alarm end;   /* faults stop, nothing new begins */
    struct alarm bound; /* by then all must be over */
    bool ending;        /* the former has rung */
    bool tracing;
    unsigned judges;         /* who judges: bits of enum judge; the others are not heard */
    enum judge failed_judge; /* who found something; JUDGE_NONE */
    bool stopped;            /* it cannot go on, whoever judges */
    int acquisitions;        /* leases that a task of ours got */
    int queued;              /* leases that the server's queue gave */
    int faults_happened;     /* that found something to disturb */
    int stalls;              /* loops that were blocked */
    int late_ticks;          /* after a loop was blocked twice */
    int watchdog_renewals;   /* renewals of the standbys' */
    uint64_t sets;           /* of new tokens so far: the register's numbers */
    long steps;              /* alarms that rang */
};

/* Runs the schedule of a seed. 0, or 1 where a judge found something (sim->guilty, and it was printed).
 * `sim` is zeroed before the first schedule and used again for each. */
int sim_run(struct sim *sim, uint64_t seed, enum kind kind, bool brief);

/* Enough of everything, for it to count? */
bool sim_counts(const struct sim *sim);

/* Gives back the memory that is kept between schedules. */
void sim_free(struct sim *sim);

/* The latest primary. */
struct server *sim_primary(struct sim *sim);

/* The server that a connection leads to; what arrives late for a still older master comes to the former one. / It
 * executes a command. */
struct server *sim_server_of(struct sim *sim, const struct conn *conn);
struct server_answer sim_execute_on(struct sim *sim, struct server *server,
                                    const struct server_command *command);

/* The same, or an error comes instead. */
struct server_answer sim_execute(struct sim *sim, struct conn *conn, const struct message *message);

/* The server's keys were changed without a command: time will end them all the same. */
void sim_arm_expiry(struct sim *sim);

/* The order in this key's queue, or a push about it, is lost. */
void sim_disturb_key(struct sim *sim, int key);

/* A judge found something: the first one that is heard is printed and ends the schedule. */
void sim_violation(struct sim *sim, enum judge judge, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* The schedule would never end: the judge of liveness found that, and nobody goes on. */
void sim_stop(struct sim *sim, const char *why, int process);

/* One line of the trace: the time, and what happened. */
void sim_note(const struct sim *sim, const char *format, ...) __attribute__((format(printf, 2, 3)));

#define NOTE(sim, ...)                                                                                       \
    do {                                                                                                     \
        if ((sim)->tracing)                                                                                  \
            sim_note(sim, __VA_ARGS__);                                                                      \
    } while (0)

#endif
