/* fault.h - what goes wrong, and when: at a drawn time, or at a drawn step of a command on its way. */
#ifndef SIM_FAULT_H
#define SIM_FAULT_H

#include "agenda.h"
#include "core/arl.h"
#include "server.h"

struct conn;
struct message;
struct process;

enum fault_kind {
    /* safe */
    FAULT_PAUSE,            /* a process does nothing */
    FAULT_STALL,            /* a loop is blocked; its standby goes on */
    FAULT_KEEP_GIL,         /* a loop and its watchdog thread are blocked; the rescue thread runs */
    FAULT_DISCONNECT,       /* a connection is cut */
    FAULT_UNRESPONSIVE,     /* a connection carries nothing any more, and nobody says so */
    FAULT_SERVER_PAUSE,     /* the server does nothing */
    FAULT_UNREACHABLE,      /* a connection is cut, and dialling fails for a while */
    FAULT_SLOW_CONNECT,     /* a connection is cut, and the next ones take long to make */
    FAULT_DROP_CONNECTIONS, /* .. and the next ones are made, but serve nobody */
    FAULT_REFUSE,           /* the server answers everything with an error for a while */
    FAULT_RATE_LIMIT,       /* .. everything beyond a few commands a second */
    FAULT_SLOW_LINK,        /* a process's commands pass one after the other, slowly */
    FAULT_SCRIPT_FLUSH,     /* the server forgets its scripts */
    FAULT_ERROR,            /* a command is answered by an error */
    FAULT_SCRIPT_FAILS,     /* a script ends in the middle; what it has written stays */
    FAULT_FORGE,            /* a push comes that nobody sent: without the token it needs, or from the past */
    FAULT_BREAK_QUEUE, /* the queue on the server is deleted, or is another type from now on, or holds junk */
    FAULT_KILL,        /* a process dies; another takes its place */
    FAULT_CLOSE,       /* a loop shuts down; another takes its place */
    FAULT_PROLONG,     /* others give a key a longer TTL */
    FAULT_SAFE_KINDS,
    /* unsafe */
    FAULT_DELETE = FAULT_SAFE_KINDS, /* a key is deleted by others */
    FAULT_OVERWRITE,                 /* .. set without asking */
    FAULT_SHORTEN,                   /* .. given a shorter TTL */
    FAULT_CHANGE_TYPE,               /* .. replaced by another type */
    FAULT_EMPTY_RESTART,             /* the server restarts with nothing */
    FAULT_STALE_FAILOVER,            /* failover to a copy that is behind, at times without the queues */
    FAULT_CLOCK,                     /* the server's wall clock is set forward: keys end early */
    FAULT_TWO_PRIMARIES,             /* the same failover, but the old master goes on for who has not heard */
    /* of failover schedules, which have the safe ones too (failover.c) */
    FAULT_PROMOTE,    /* any other server becomes the primary; the rest learn of it one by one */
    FAULT_CRASH,      /* a server restarts, empty or from a snapshot */
    FAULT_PARTITION,  /* some servers are cut off from the others */
    FAULT_RESYNC,     /* a primary's replicas reconnect */
    FAULT_FLUSH,      /* FLUSHALL */
    FAULT_MISDIRECT,  /* a process connects to an arbitrary server */
    FAULT_STRAY,      /* replicas and a process turn to a former primary for a while */
    FAULT_BACKUP,     /* a backup attaches like a replica, and acknowledges nothing */
    FAULT_OTHER_TERM, /* a client of other keys runs TERM with any value of `replicas` */
    FAULT_KINDS
};

/* Steps of a command at which a fault may wait for it. */
enum fault_stage { FAULT_WRITTEN, FAULT_EXECUTED, FAULT_ANSWERED, FAULT_STAGES };

/* A fault that waits for the next command of this kind of its process. */
struct trap {
    bool set;
    enum fault_kind kind;
    enum fault_stage stage;
    enum arl_verb verb;
    bool watchdog;        /* it was triggered by the watchdog thread or the rescue thread */
    struct alarm trigger; /* it happens once the step at hand is done */
};

#define FAULTS_MAX 64

struct faults {
    struct alarm planned[FAULTS_MAX];
    struct alarm copy;                  /* the replica takes its copy */
    struct server_key copied[KEYS_MAX]; /* as it was then */
    bool has_copy;
};

void faults_start(struct sim *sim);

/* Nothing goes wrong any more, and what was disturbed goes on. */
void faults_stop(struct sim *sim);

/* A command of a process is at this step. */
void fault_stage(struct sim *sim, struct conn *conn, enum fault_stage stage, int verb);

#endif
