/* fault.h - the kinds of fault. A fault is injected at a random time, or at a random step of a command. */
#ifndef SIM_FAULT_H
#define SIM_FAULT_H

#include "agenda.h"
#include "core/arl.h"
#include "server.h"

struct conn;
struct message;
struct process;

enum fault_kind {
    /* Mutual exclusion must hold under these safe faults. */
    FAULT_PAUSE,            /* A process is suspended, with all its threads. */
    FAULT_STALL,            /* A loop is blocked, and its watchdog thread runs. */
    FAULT_KEEP_GIL,         /* A loop and its watchdog thread are blocked, and the rescue thread runs. */
    FAULT_DISCONNECT,       /* A connection breaks. */
    FAULT_UNRESPONSIVE,     /* A connection stops delivering data, but stays open. */
    FAULT_SERVER_PAUSE,     /* The server executes nothing for a while. */
    FAULT_UNREACHABLE,      /* A connection breaks, and reconnecting fails for a while. */
    FAULT_CUT_OFF,          /* Only the rescue thread can connect for a while: see address.h. */
    FAULT_SLOW_CONNECT,     /* A connection breaks, and reconnecting is slow. */
    FAULT_DROP_CONNECTIONS, /* A connection breaks, and new ones break at their first command. */
    FAULT_REFUSE,           /* The server replies to every command with an error for a while. */
    FAULT_RATE_LIMIT,       /* The server admits only a few commands per second. */
    FAULT_SLOW_LINK,        /* The bandwidth for a process's commands is limited. */
    FAULT_SCRIPT_FLUSH,     /* The server discards its scripts, often when a connection is very old. */
    FAULT_ERROR,            /* One command gets an error reply. */
    FAULT_SCRIPT_FAILS,     /* A script fails midway, and its writes remain. */
    FAULT_FORGE,            /* A spurious push arrives, with an old token, another's or none. */
    FAULT_BREAK_QUEUE,      /* The queue is deleted, changes its type or gets a garbage entry. */
    FAULT_KILL,             /* A process dies, and a new one replaces it. */
    FAULT_CLOSE,            /* A loop shuts down, and a new one replaces it. */
    FAULT_PROLONG,          /* Another client extends a key's TTL. */
    FAULT_SAFE_KINDS,
    /* These unsafe faults can break mutual exclusion. */
    FAULT_DELETE = FAULT_SAFE_KINDS, /* Another client deletes a key. */
    FAULT_OVERWRITE,                 /* Another client overwrites a key. */
    FAULT_SHORTEN,                   /* Another client shortens a key's TTL. */
    FAULT_CHANGE_TYPE,               /* Another client gives a key another type. */
    FAULT_EMPTY_RESTART,             /* The server restarts empty. */
    FAULT_STALE_FAILOVER, /* The server fails over to an outdated copy, which may lack the queues. */
    FAULT_CLOCK,          /* The server's wall clock jumps forward, so keys expire early. */
    /* After a failover to an outdated copy, each process uses the old primary until it discovers the new
     * one. */
    FAULT_TWO_PRIMARIES,
    /* Failover schedules have these faults (failover.c) in addition to the safe ones. */
    FAULT_PROMOTE,    /* Another server is promoted, and the others learn of it one by one. */
    FAULT_CRASH,      /* A server restarts, empty or from a snapshot. */
    FAULT_PARTITION,  /* Some servers cannot reach the others. */
    FAULT_RESYNC,     /* A primary's replicas reconnect. */
    FAULT_FLUSH,      /* A primary receives FLUSHALL. */
    FAULT_MISDIRECT,  /* A process connects to an arbitrary server. */
    FAULT_STRAY,      /* The replicas and one process use a former primary for a while. */
    FAULT_BACKUP,     /* A backup attaches like a replica, and acknowledges nothing. */
    FAULT_OTHER_TERM, /* A client of other keys runs TERM with any value of `replicas`. */
    FAULT_KINDS
};

/* These are the steps of a command that can trigger a fault. */
enum fault_stage { FAULT_WRITTEN, FAULT_EXECUTED, FAULT_ANSWERED, FAULT_STAGES };

/* A trap is a fault that is injected when the process's next command with this verb reaches this stage. */
struct trap {
    bool set;
    enum fault_kind kind;
    enum fault_stage stage;
    enum arl_verb verb;
    bool watchdog;        /* The watchdog thread or the rescue thread has triggered it. */
    struct alarm trigger; /* This injects the fault after the current step. */
};

#define FAULTS_MAX 64

struct faults {
    struct alarm planned[FAULTS_MAX];
    struct alarm copy;                  /* This fires when the replica copies the keys. */
    struct server_key copied[KEYS_MAX]; /* The keys at the time of that copy. */
    bool has_copy;
};

void faults_start(struct sim *sim);

/* Stops injecting faults, and ends those that are in progress. */
void faults_stop(struct sim *sim);

/* Reports that a command has reached this stage, which may trigger its process's trap. */
void fault_stage(struct sim *sim, struct conn *conn, enum fault_stage stage, int verb);

#endif
