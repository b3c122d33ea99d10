/* task.h - a user of an engine: acquires, holds, writes to what the lock protects, leaves; again and again. */
#ifndef SIM_TASK_H
#define SIM_TASK_H

#include "agenda.h"
#include "core/arl.h"

struct process;

/* How far its acquire and its hold have come, by the events that it got. */
enum stage {
    STAGE_IDLE, /* it has no handle */
    STAGE_WAITING,
    STAGE_GRANTED, /* it has not run since: it is to confirm */
    STAGE_HELD,
    STAGE_RELEASING,
    STAGE_ENDED
};

/* What judge_deadline.c notes about an acquire. The engine may know less than `maybe_*` suggest. */
struct wait_record {
    bool maybe_taken;  /* K had a local holder, or there was a reply or a push about it */
    bool maybe_failed; /* a connection attempt or a command about K has failed during the call */
    bool applies;      /* the engine certainly knows of a holder or of a failure */
    bool in_outage;    /* at the call, the engine may have considered the server unavailable for K */
    bool redirected;   /* a redirected command about K was unanswered during the call */
    arl_ns deadline;   /* ns, local; for ARL_LIMIT_TIMEOUT */
    arl_ns written_at; /* ns, true: the first TRY during the call; ARL_NEVER: there was none */
    arl_ns expired_at; /* ns, local: the first tick at which the deadline applied and had passed; 0: none */
};

/* What judge_rescue.c notes about a hold. All times are in ns, and local. */
struct rescue_record {
    arl_ns not_before;    /* until then a new lease is left to the loop */
    arl_ns held_at;       /* when the acquire returned */
    arl_ns late_reply_at; /* the latest reply to the watchdog thread that found the lease expired */
    arl_ns attempted_at;  /* the latest attempt for which the lease was due */
    arl_ns valid_until;   /* the end of the lease at that attempt */
    arl_ns sent_at;       /* the latest renewal by the rescue thread */
};

struct task {
    struct process *process;
    int index;
    int key;
    enum stage stage;
    struct arl_handle *handle;
    bool extending;             /* an extension was asked for and not answered */
    uint8_t id[ARL_TOKEN_SIZE]; /* of its last grant */
    bool lost;                  /* that hold has ended with a loss */
    bool topped_up;             /* its lease needs no top-up after the grant */
    arl_ns added_until; /* ns, true: K's expiry after the unanswered arl_extend_by calls; 0: there are none */
    struct alarm next;  /* the task runs */
    struct alarm cancel;    /* somebody cancels it */
    arl_ns hold_until;      /* ns, true */
    arl_ns asked_at;        /* ns, true: when it began to wait for the lock, or for its release */
    uint32_t token;         /* number in the ledger of the lease that it was granted */
    uint32_t token_to_keep; /* likewise: the standby has to keep it through this stall (judge_kept) */
    arl_ns kept_until;      /* ns, local: .. but no longer than this */
    arl_ns granted_at;      /* ns, local: of its last grant */
    arl_ns at_most;         /* ns: how long it may hold; ARL_NEVER: no limit */
    arl_ns ends_at;         /* ns, local: its time limit; ARL_NEVER: none is running */
    bool reaches_limit;     /* its lease lasts until ends_at */
    struct arl_acquire_options options;
    struct wait_record wait;
    struct rescue_record rescue;
};

void task_start(struct sim *sim, struct process *process, struct task *task, int index);

/* Its process is gone, and the handle with it. */
void task_forget(struct sim *sim, struct task *task);

/* Faults have stopped: the hold at hand is not to last much longer. */
void task_shorten_hold(struct sim *sim, struct task *task);

/* An event of its handle. */
void task_event(struct sim *sim, struct task *task, const struct arl_event *event);

/* It runs now: it goes on with what it is at. */
void task_runs(struct sim *sim, struct task *task);

/* Returns whether another task of its process waits for its key or holds it. */
bool task_shares_key(const struct sim *sim, const struct task *task);

/* It asks whether it holds; the answer is judged. */
bool task_checks(struct sim *sim, struct task *task);

#endif
