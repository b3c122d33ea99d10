/* task.h - a user of an engine, which repeatedly acquires a lock, writes to the protected resource and
 * releases the lock. */
#ifndef SIM_TASK_H
#define SIM_TASK_H

#include "agenda.h"
#include "core/arl.h"

struct process;

/* The stage is the progress of an acquire and its hold, according to the events that the task has
 * received. */
enum stage {
    STAGE_IDLE, /* The task has no handle. */
    STAGE_WAITING,
    STAGE_GRANTED, /* The task has not run since the grant, and must still confirm it. */
    STAGE_HELD,
    STAGE_RELEASING,
    STAGE_ENDED
};

/* judge_deadline.c keeps this record of an acquire. The engine may know less than `maybe_*` suggest. */
struct wait_record {
    bool maybe_taken;  /* K had a local holder, or there was a reply or a push about it. */
    bool maybe_failed; /* A connection attempt or a command about K has failed during the call. */
    bool applies;    /* The deadline applies, because the engine certainly knows of a holder or a failure. */
    bool in_outage;  /* At the call, the engine may have considered the server unavailable for K. */
    bool redirected; /* A redirected command about K was unanswered during the call. */
    arl_ns deadline; /* The local deadline, for ARL_LIMIT_TIMEOUT. */
    arl_ns written_at; /* When the first TRY during the call was written, or ARL_NEVER. */
    /* The local time of the first tick at which the deadline applied and had passed, or 0. */
    arl_ns expired_at;
};

/* judge_rescue.c keeps this record of a hold. All times are local. */
struct rescue_record {
    arl_ns excluded_until; /* When rule R4 was last known to forbid a rescue. */
    arl_ns not_before;     /* Until then, a new lease is left to the loop. */
    arl_ns held_at;        /* When the acquire returned. */
    /* The time of the latest reply to the watchdog thread that found the lease expired. */
    arl_ns late_reply_at;
    arl_ns attempted_at; /* The time of the latest attempt for which the lease was due. */
    arl_ns valid_until;  /* The end of the lease at that attempt. */
    arl_ns sent_at;      /* The time of the latest renewal by the rescue thread. */
};

struct task {
    struct process *process;
    int index;
    int key;
    enum stage stage;
    struct arl_handle *handle;
    bool extending;             /* An extension is unanswered. */
    uint8_t id[ARL_TOKEN_SIZE]; /* The token of its latest grant. */
    bool lost;                  /* That hold has ended with a loss. */
    bool topped_up;             /* Its lease needs no extension after the grant. */
    arl_ns added_until;  /* K's expiry after the unanswered calls of arl_extend_by, or 0 if there are none. */
    struct alarm next;   /* This fires when the task runs. */
    struct alarm cancel; /* This fires when the task is cancelled. */
    arl_ns hold_until;   /* When the task will end its hold. */
    arl_ns asked_at;     /* When it began to wait for the lock, or for its release. */
    uint32_t token;      /* The ledger's number for the token that it was granted. */
    uint32_t token_to_keep; /* The token that the watchdog thread must keep during this stall (judge_kept). */
    arl_ns kept_until;      /* The local time after which that token need not be kept. */
    arl_ns granted_at;      /* The local time of its latest grant. */
    arl_ns at_most;         /* The longest time for which it may hold the lock, or ARL_NEVER. */
    arl_ns ends_at;         /* The local time of its limit, or ARL_NEVER if no limit is running. */
    bool reaches_limit;     /* Its lease lasts until ends_at. */
    struct arl_acquire_options options;
    struct wait_record wait;
    struct rescue_record rescue;
};

/* Returns whether the task's acquire has not returned yet. */
static inline bool task_is_acquiring(const struct task *task)
{
    return task->stage == STAGE_WAITING || task->stage == STAGE_GRANTED;
}

const char *task_stage_name(enum stage stage);

void task_start(struct sim *sim, struct process *process, struct task *task, int index);

/* Resets a task whose process has died. */
void task_forget(struct sim *sim, struct task *task);

/* Makes the current hold end soon, once the faults have stopped. */
void task_shorten_hold(struct sim *sim, struct task *task);

/* Handles an event of the task's handle. */
void task_event(struct sim *sim, struct task *task, const struct arl_event *event);

/* Runs the task's next step now. */
void task_runs(struct sim *sim, struct task *task);

/* Returns whether another task of its process waits for its key or holds it. */
bool task_shares_key(const struct sim *sim, const struct task *task);

/* Asks the engine whether the task's lease is valid, checks the answer and returns it. */
bool task_checks(struct sim *sim, struct task *task);

#endif
