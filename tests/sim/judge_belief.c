/* judge_belief.c - checks that no engine considers a lease valid that the server does not have.
 *
 *  The check runs whenever K changes and after every input of an engine. A suspended process is judged by
 * its own clock. Unsafe faults can break this invariant, so those schedules check less: a loss is reported
 * once, a lost lease never becomes valid again, and soon after a reconnect no lease is valid that the
 * connected server does not know. */
#include "sim.h"

/* A process without faults renews its leases within this time after it has connected. */
#define RECONFIRM_WITHIN (250 * ARL_MS)

arl_ns judge_valid_until(const struct task *task)
{
    return task->handle != NULL ? task->process->core->valid_until(task->handle) : 0;
}

bool judge_has_lease(const struct task *task)
{
    return judge_valid_until(task) != 0;
}

bool judge_has_valid_lease(const struct task *task)
{
    return judge_valid_until(task) > process_now(task->process);
}

bool judge_has_expired_lease(const struct task *task)
{
    return judge_has_lease(task) && !judge_has_valid_lease(task);
}

struct task *judge_valid_holder(struct sim *sim, uint32_t token)
{
    const struct token *record = ledger_token(&sim->ledger, token);
    if (record->process == LEDGER_FOREIGN)
        return NULL;
    struct process *process = &sim->processes[record->process];
    for (int i = 0; process->engine != NULL && i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        if (judge_has_valid_lease(task) &&
            ledger_find(sim, task->process->core->token(task->handle)) == token)
            return task;
    }
    return NULL;
}

void judge_key_ended(void *ctx, int key, uint32_t token, enum server_end why)
{
    static const char *const reasons[] = {"expired", "was released", "was removed by a fault"};
    struct sim *sim = ctx;
    NOTE(sim, "server: k%d %s (token %u)", key, reasons[why], token);
    if (why == ENDED_BY_FAULT)
        ledger_token(&sim->ledger, token)->taken_at = sim->now;
    judge_order_key_ended(sim, key, token, why);
    ledger_token(&sim->ledger, token)->freed |= why == ENDED_BY_RELEASE;
    if (sim->plan.safe && judge_valid_holder(sim, token) != NULL)
        sim_violation(sim, JUDGE_BELIEF, "p%d considers token %u valid, but k%d %s",
                      ledger_token(&sim->ledger, token)->process, token, key, reasons[why]);
    judge_key_changed(sim, key);
}

void judge_key_given(void *ctx, int key, uint32_t token, bool by_queue)
{
    struct sim *sim = ctx;
    struct token *record = ledger_token(&sim->ledger, token);
    record->fencing_token = ++sim->sets;
    if (record->restored)
        record->excused_until = sim->server.keys[key].expires_at;
    sim->queued += by_queue;
    if (by_queue) {
        judge_grant(sim, key, token);
        judge_queue_served(sim, key, token);
    }
    judge_timed_key_given(sim, key, by_queue);
    judge_order(sim, key, token, by_queue);
    judge_key_changed(sim, key);
}

/* ---- events and the engine's state ---- */

static bool agrees(const struct task *task)
{
    enum arl_state state = task->handle != NULL ? task->process->core->state(task->handle) : ARL_ENDED;
    switch (task->stage) {
    case STAGE_IDLE:
    case STAGE_ENDED:
        return state == ARL_ENDED;
    case STAGE_WAITING:
        return state == ARL_WAITING;
    case STAGE_GRANTED:
        /* The lease may have ended before the task ran. */
        return state == ARL_GRANTED || state == ARL_WAITING;
    case STAGE_HELD:
        return state == ARL_HELD;
    case STAGE_RELEASING:
        return state == ARL_RELEASING;
    }
    return false;
}

/* Returns whether the process must know K's state, because it connected after K last changed and has had
 * time to renew its leases. */
static bool should_know(const struct sim *sim, const struct process *process, int key)
{
    return !sim->plan.failover && sim->records[key].since < process->connected_at &&
           judge_is_undisturbed(sim, process, sim->now - RECONFIRM_WITHIN - 4 * sim->plan.delay);
}

static void judge_task(struct sim *sim, const struct process *process, struct task *task)
{
    if (!agrees(task))
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: is in stage %s, but its handle is in state %s",
                      process->index, task->index, task_stage_name(task->stage),
                      task->handle != NULL ? judge_state_name(task->process->core->state(task->handle))
                                           : "none");
    if (judge_has_lease(task))
        judge_limit_holder(sim, task);
    if (!judge_has_valid_lease(task))
        return;
    uint32_t token = ledger_find(sim, task->process->core->token(task->handle));
    if (sim->server.keys[task->key].token != token &&
        (sim->plan.safe || should_know(sim, process, task->key)))
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: considers token %u valid, but k%d has token %u",
                      process->index, task->index, token, task->key, sim->server.keys[task->key].token);
    if (sim->plan.failover)
        judge_exclusion(sim, task, token);
    judge_timed_holder(sim, task);
    if (ledger_token(&sim->ledger, token)->lost)
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: considers token %u valid, which was reported as lost",
                      process->index, task->index, token);
}

void judge_settled(struct sim *sim, struct process *process)
{
    server_advance(&sim->server, sim->now);
    for (int i = 0; process->engine != NULL && i < sim->plan.tasks; i++)
        judge_task(sim, process, &process->tasks[i]);
}

static bool is_negative(const struct server_answer *answer)
{
    return answer->outcome == ARL_EXECUTED && answer->value < ARL_KEY_OURS;
}

void judge_renewed(struct sim *sim, const struct process *process, const struct message *message)
{
    if (is_negative(&message->answer) && judge_valid_holder(sim, message->command.token) != NULL)
        sim_violation(sim, JUDGE_BELIEF, "p%d: considers token %u valid after a negative reply about k%d",
                      process->index, message->command.token, message->command.key);
}

void judge_loss_is_final(struct sim *sim, const struct process *process, const struct message *message)
{
    if (process_runs_current(process) && is_negative(&message->answer))
        ledger_token(&sim->ledger, message->command.token)->lost = true;
}

void judge_remaining(struct sim *sim, const struct task *task, arl_ns left, arl_ns valid_until)
{
    arl_ns now = process_now(task->process);
    if (left != arl_ns_max(valid_until - now, 0))
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: reports that %lld ns remain, instead of %lld",
                      task->process->index, task->index, (long long)left, (long long)(valid_until - now));
}

/* A non-blocking acquire waits for one reply or one connection attempt, counted from the latest reply.
 * This is checked only if the loop has run all the time. */
bool judge_exceeds_attempt(const struct sim *sim, const struct task *task, arl_ns margin)
{
    arl_ns attempt_timeout = sim->plan.reply_timeout * 11 / 10;
    bool loop_kept_running = process_inactive_until(task->process) < task->asked_at;
    arl_ns silent_for = sim->now - arl_ns_max(task->asked_at, task->process->replied_at);
    arl_ns most = attempt_timeout + sim->plan.connect_timeout + 2 * sim->plan.delay + margin;
    return process_runs_current(task->process) && loop_kept_running &&
           silent_for > (most + 2 * ARL_TIMER_SLACK) * CLOCK_FAST_PERCENT / 100;
}

/* Returns whether a wait may end with this cause now. A permanent failure since the call ends it at once.
 * Any other failure ends it only at its own limit. */
static bool may_end(const struct sim *sim, const struct task *task, enum arl_cause cause)
{
    const struct process *process = task->process;
    arl_ns waited = (sim->now - task->asked_at) * CLOCK_FAST_PERCENT / 100 + ARL_MS;
    if (!task_is_acquiring(task) || cause == ARL_CLOSED)
        return true;
    if (cause == ARL_SERVER_ERROR && judge_is_unconfirmed(sim, task) && may_end(sim, task, ARL_GAVE_UP))
        return true;
    if (cause == ARL_UNREPLICATED)
        cause = ARL_REPLY_TIMEOUT;
    if (cause == ARL_REPLY_TIMEOUT)
        waited -= judge_silence_unread(process);
    bool unavailable = cause == ARL_UNREACHABLE || cause == ARL_SERVER_ERROR || cause == ARL_MOVED;
    arl_ns permanent_at = cause == ARL_UNREACHABLE ? process->final_since : process->refused_at;
    bool failed_permanently = permanent_at >= task->asked_at;
    if (unavailable && (failed_permanently || process->core->oldest))
        return true;
    switch (task->options.limit) {
    case ARL_LIMIT_NONE:
        return false;
    case ARL_LIMIT_TIMEOUT:
        return waited >= task->options.wait_timeout;
    case ARL_LIMIT_RETRIES:
        if (cause == ARL_REPLY_TIMEOUT) /* This cause also occurs during a reconnect after a timeout. */
            return waited >=
                   arl_ns_min(sim->plan.reply_timeout, sim->plan.connect_timeout + sim->plan.retry_budget);
        return waited >= (unavailable ? sim->plan.retry_budget : 0);
    case ARL_LIMIT_NONBLOCKING:
        return !judge_exceeds_attempt(sim, task, 0);
    }
    return false;
}

void judge_event(struct sim *sim, const struct task *task, const struct arl_event *event)
{
    bool lost = event->cause == ARL_LOST, needs_reason = lost || event->cause == ARL_NOT_OWNED;
    int process = task->process->index;
    judge_timed_event(sim, task, event);
    judge_limit_event(sim, task, event);
    judge_failover_event(sim, task, event);
    judge_barrier_event(sim, task, event);
    if (event->kind == ARL_EVENT_EXTENDED) {
        if (!task->extending)
            sim_violation(sim, JUDGE_BELIEF,
                          "p%d.%d: gets the result of an extension that it did not request", process,
                          task->index);
        return;
    }
    judge_wait_ended(sim, task, event->cause);
    judge_call_ended(sim, task, event->cause);
    if (task->stage == STAGE_IDLE || task->stage == STAGE_ENDED)
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: ended a second time", process, task->index);
    bool cause_fits_stage = task->stage == STAGE_HELD ? lost : !lost;
    if (!cause_fits_stage && event->cause != ARL_CLOSED)
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: ended with cause %s in stage %s", process, task->index,
                      judge_cause_name(event->cause), task_stage_name(task->stage));
    if (needs_reason != (event->reason != 0))
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: ended with cause %s, which does not fit reason %s", process,
                      task->index, judge_cause_name(event->cause), judge_reason_name(event->reason));
    if (lost && sim->plan.safe && judge_server_denied(event->reason) &&
        sim->server.keys[task->key].token == task->token)
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: is told that it has lost k%d, which still has its token %u",
                      process, task->index, task->key, task->token);
    if (event->cause == ARL_NOT_OWNED && ledger_token(&sim->ledger, task->token)->freed)
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: has released token %u, but is told that it was lost",
                      process, task->index, task->token);
    if (!may_end(sim, task, event->cause))
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: has wait limit %s, but ended with cause %s after %lld ms",
                      process, task->index, judge_limit_name(task->options.limit),
                      judge_cause_name(event->cause), (long long)((sim->now - task->asked_at) / ARL_MS));
    if (lost && task->token != LEDGER_NOBODY)
        ledger_token(&sim->ledger, task->token)->lost = true;
}

/* ---- the protected resource ---- */

void judge_write(struct sim *sim, const struct task *task)
{
    uint64_t *highest = &sim->records[task->key].highest;
    uint64_t fencing_token = ledger_token(&sim->ledger, task->token)->fencing_token;
    if (fencing_token < *highest && sim->plan.safe)
        sim_violation(sim, JUDGE_BELIEF,
                      "p%d.%d: its write to k%d with token %u came after one of a later holder",
                      task->process->index, task->index, task->key, task->token);
    if (fencing_token > *highest)
        *highest = fencing_token;
}

void judge_foreign_write(struct sim *sim, int key, uint32_t token)
{
    uint64_t *highest = &sim->records[key].highest;
    uint64_t fencing_token = ledger_token(&sim->ledger, token)->fencing_token;
    if (sim->server.keys[key].token == token && fencing_token > *highest)
        *highest = fencing_token;
}
