/* judge_deadline.c - a wait timeout applies once K is known to be taken or a failure has been reported
 * during the call, and no earlier. Until then, the waiter has the timeouts of a non-blocking acquire,
 * unless a timeout has just shown that the server is unresponsive.
 *
 * Only the engine's inputs and outputs are used. Earlier releases do not follow the rule. */
#include "sim.h"

#define LAST_ATTEMPT_TIMEOUT (250 * ARL_MS)
#define SLOW_FAILURE (1 * ARL_SECOND) /* A connection attempt that fails this late counts as a timeout. */
/* These are the longest pauses before an attempt: the backoff after a failed command (src/core/backoff.c),
 * and the gap or backoff that leaves a released key to polling clients (src/core/slice.c). */
#define MAX_BACKOFF (500 * ARL_MS)
#define MAX_PAUSE_AFTER_RELEASE (100 * ARL_MS)

static bool is_judged(const struct task *task)
{
    return process_runs_current(task->process) && task->options.limit == ARL_LIMIT_TIMEOUT &&
           task->stage == STAGE_WAITING;
}

/* arl_key_holder would hash the key, which is very long in some schedules, after every input. */
static bool has_holder(const struct task *task)
{
    for (int i = 0; i < TASKS_MAX; i++) {
        const struct task *other = &task->process->tasks[i];
        if (other->key == task->key && judge_has_lease(other))
            return true;
    }
    return false;
}

/* Returns when (local time) the task called arl_acquire. */
static arl_ns began_at(const struct task *task)
{
    return task->wait.deadline - task->options.wait_timeout;
}

/* Returns for how long a first attempt waits without any reply. */
static arl_ns attempt_timeout(const struct sim *sim)
{
    return sim->plan.reply_timeout + sim->plan.reply_timeout / 10;
}

/* Returns whether a non-blocking acquire could have timed out by now. */
static bool may_time_out(const struct sim *sim, const struct task *task)
{
    const struct process *process = task->process;
    arl_ns now = process_now(process), asked_at = began_at(task);
    /* In an outage or after a rejected grant, the timeout of a connection attempt may apply. */
    bool healthy = !task->wait.in_outage && !plan_protects(&sim->plan) && process->conn != NULL &&
                   !process->conn->relays && process->connected_at < task->asked_at;
    bool has_replied = process->replied_at > process->connected_at;
    /* Until a connection's first reply, and after a redirect, the time counts from the call. */
    if (healthy && (!has_replied || task->wait.redirected))
        return now - asked_at >= attempt_timeout(sim);
    if (healthy) /* Every reply restarts the timeout, however slow the server is. */
        return now - arl_ns_max(asked_at, process->silence.since) >= sim->plan.reply_timeout;
    return now - asked_at >= arl_ns_min(sim->plan.reply_timeout, sim->plan.connect_timeout);
}

/* ---- what precedes an attempt ---- */

static int *redirected_like(struct key_history *history, int verb)
{
    return judge_is_release(verb) ? &history->redirected_releases : &history->redirected_others;
}

void judge_wait_redirected(struct sim *sim, struct process *process, const struct server_command *command)
{
    ++*redirected_like(&process->history.keys[command->key], command->verb);
    for (int i = 0; i < sim->plan.tasks; i++)
        process->tasks[i].wait.redirected |= process->tasks[i].key == command->key;
}

void judge_wait_disconnected(struct sim *sim, struct process *process)
{
    for (int i = 0; i < sim->plan.keys; i++) {
        struct key_history *history = &process->history.keys[i];
        if (history->redirected_releases > 0)
            history->paused_until = arl_ns_max(history->paused_until, sim->now);
        history->redirected_releases = history->redirected_others = 0;
    }
}

static void record_reply(struct sim *sim, struct process *process, const struct message *message)
{
    const struct server_command *command = &message->command;
    struct key_history *history = &process->history.keys[command->key];
    enum arl_outcome outcome = message->answer.outcome;
    bool executed = outcome == ARL_EXECUTED, release = judge_is_release(command->verb);
    *redirected_like(history, command->verb) -= message->redirected;
    if (executed && !release)
        process->history.unreachable = false;
    if (outcome == ARL_NO_SCRIPT || (!release && ledger_token(&sim->ledger, command->token)->retired))
        return;
    history->failing |= !release && net_is_outage(outcome);
    arl_ns pause = executed && release ? MAX_PAUSE_AFTER_RELEASE : MAX_BACKOFF;
    history->paused_until =
        arl_ns_max(history->paused_until, clock_reaches(&process->clock, process_now(process) + pause));
}

/* ---- what a waiter learns ---- */

void judge_wait_begun(struct sim *sim, struct task *task)
{
    arl_ns now = process_now(task->process);
    const struct outage_record *outage = &task->process->outage;
    const struct key_history *history = &task->process->history.keys[task->key];
    int redirected = history->redirected_releases + history->redirected_others;
    task->wait = (struct wait_record){.deadline = now + task->options.wait_timeout,
                                      .written_at = ARL_NEVER,
                                      .in_outage = task->process->history.unreachable || history->failing,
                                      .redirected = redirected > 0,
                                      .maybe_failed = now < outage->until,
                                      .applies = now < outage->until && outage->certain};
    for (int i = 0; i < sim->plan.tasks; i++) {
        const struct task *other = &task->process->tasks[i];
        if (other->key != task->key)
            continue;
        /* A holder counts even if this call finds its lease expired, as it does for a non-blocking
         * acquire. */
        if (other->stage == STAGE_GRANTED || other->stage == STAGE_HELD)
            task->wait.maybe_taken = true;
        else if (other->stage == STAGE_WAITING) /* Waiters share their attempts while they wait. */
            task->wait.maybe_taken |= other->wait.maybe_taken;
    }
}

void judge_wait_written(struct sim *sim, struct process *process, const struct server_command *command)
{
    for (int i = 0; command->verb == ARL_TRY && i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        if (task->key == command->key && task->wait.written_at == ARL_NEVER)
            task->wait.written_at = sim->now;
    }
}

/* Returns whether the reply to an attempt says that K is taken. */
static bool is_refusal(const struct message *message)
{
    const struct server_answer *answer = &message->answer;
    if (answer->outcome != ARL_EXECUTED)
        return false;
    if (server_verb_queues(message->command.verb))
        return answer->value >= ARL_QUEUE_WAITING;
    return message->command.verb == ARL_TRY && answer->value == ARL_KEY_TAKEN;
}

void judge_wait_replied(struct sim *sim, struct process *process, const struct message *message)
{
    const struct server_command *command = &message->command;
    enum arl_outcome outcome = message->answer.outcome;
    if (command->token == LEDGER_NOBODY)
        return;
    record_reply(sim, process, message);
    if (ledger_token(&sim->ledger, command->token)->retired || outcome == ARL_NO_SCRIPT)
        return;
    /* A relay's refusal proves nothing, and a protected engine first awaits the barrier. */
    bool taken = is_refusal(message) && !process->conn->relays && !plan_protects(&sim->plan);
    /* The RENEW after a failed attempt shows neither a holder nor that attempts work again, if K is free. */
    bool is_free =
        command->verb == ARL_RENEW && message->answer.value == ARL_KEY_GONE && !plan_protects(&sim->plan);
    bool may_follow_refusal = process->conn->relays;
    for (int i = 0; i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        if (task->key != command->key)
            continue;
        task->wait.maybe_taken |= outcome == ARL_EXECUTED && (!is_free || may_follow_refusal);
        task->wait.maybe_failed |= outcome != ARL_EXECUTED;
        /* An earlier command may be that of a waiter that has left. A redirect hides when it was first
         * written. */
        if (message->sent_at > task->asked_at && !message->redirected)
            task->wait.applies |= taken || outcome == ARL_TRANSIENT_ERROR || outcome == ARL_PROXY_OUTAGE;
        if (outcome == ARL_EXECUTED && task->stage == STAGE_WAITING && message->sent_at >= task->asked_at &&
            !message->redirected && !is_free)
            process->history.keys[task->key].failing = false;
    }
}

void judge_wait_pushed(struct sim *sim, struct process *process, int key, uint32_t token)
{
    bool is_grant = token != LEDGER_NOBODY;
    for (int i = 0; is_grant && i < sim->plan.tasks; i++)
        process->tasks[i].wait.maybe_taken |= process->tasks[i].key == key;
}

void judge_wait_timed_out(const struct sim *sim, struct process *process, bool certain)
{
    arl_ns attempt = arl_ns_max(sim->plan.connect_timeout, sim->plan.reply_timeout);
    process->outage = (struct outage_record){process_now(process) + attempt, certain};
}

void judge_wait_unreachable(struct sim *sim, struct process *process, arl_ns since)
{
    arl_ns took = process_now(process) - since + ARL_TIMER_SLACK;
    bool slow = took >= arl_ns_min(sim->plan.reply_timeout, SLOW_FAILURE);
    process->outage.until = 0;
    process->history.unreachable = true;
    if (slow)
        judge_wait_timed_out(sim, process, true);
    for (int i = 0; i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        if (slow || since >= began_at(task))
            task->wait.maybe_failed = task->wait.applies = true;
    }
}

/* ---- a wait must not end late ---- */

/* Returns for how long a last attempt may delay the end of the wait. */
static arl_ns last_attempt(const struct task *task)
{
    return task->wait.maybe_taken ? LAST_ATTEMPT_TIMEOUT : 0;
}

/* Returns for how long after the call and the latest reply the engine was allowed to delay the attempt. The
 * attempt waits for a backoff, a gap or a redirected release, but its own timeout runs meanwhile. */
static arl_ns allowed_pause(const struct sim *sim, const struct task *task)
{
    const struct key_history *history = &task->process->history.keys[task->key];
    arl_ns until = history->redirected_releases > 0 ? sim->now : history->paused_until;
    arl_ns pause =
        arl_ns_min(until, task->wait.written_at) - arl_ns_max(task->asked_at, task->process->replied_at);
    return arl_ns_min(arl_ns_max(pause, 0), attempt_timeout(sim));
}

static void judge_silent_server(struct sim *sim, const struct task *task)
{
    arl_ns margin = allowed_pause(sim, task) + last_attempt(task) + 2 * ARL_TIMER_SLACK;
    if (process_now(task->process) > task->wait.deadline + margin && judge_exceeds_attempt(sim, task, margin))
        sim_violation(sim, JUDGE_LIVENESS, "p%d.%d: waits for more than one attempt, past its deadline",
                      task->process->index, task->index);
}

void judge_waits_ticked(struct sim *sim, struct process *process)
{
    arl_ns now = process_now(process);
    bool after_late_tick = now == process->late_tick_at;
    if (after_late_tick) /* That tick may have postponed the timer to the next instant. */
        return;
    for (int i = 0; i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        struct wait_record *wait = &task->wait;
        /* An attempt can time out during the pause before it. A later reply about another key does not undo that. */
        if (is_judged(task) && wait->written_at == ARL_NEVER && may_time_out(sim, task))
            wait->maybe_failed = true;
        if (!is_judged(task) || !wait->applies || now < wait->deadline ||
            arl_state(task->handle) != ARL_WAITING)
            continue;
        if (wait->expired_at == 0)
            wait->expired_at = now;
        if (now >= wait->expired_at + last_attempt(task))
            sim_violation(sim, JUDGE_LIVENESS, "p%d.%d: waits past its deadline", process->index, i);
    }
}

void judge_waits_drained(struct sim *sim, struct process *process, const struct arl_output *out)
{
    arl_ns now = process_now(process);
    for (int i = 0; process_runs_current(process) && i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        struct wait_record *wait = &task->wait;
        if (!task_is_acquiring(task))
            continue;
        if (has_holder(task))
            wait->maybe_taken = wait->applies = true;
        if (!is_judged(task)) {
            wait->expired_at = 0; /* The task waits again if its lease ends before it runs. */
        } else if (!wait->applies) {
            judge_silent_server(sim, task);
            sim->seen[SEEN_SLOW_FIRST_ATTEMPT] |= now > wait->deadline;
        } else if (out->tick_at >
                   arl_ns_max(wait->deadline, now + 1) + last_attempt(task) + ARL_TIMER_SLACK) {
            sim_violation(sim, JUDGE_LIVENESS, "p%d.%d: wants no tick at its deadline", process->index, i);
        }
    }
}

/* ---- a wait must not end early ---- */

void judge_wait_ended(struct sim *sim, const struct task *task, enum arl_cause cause)
{
    const struct wait_record *wait = &task->wait;
    if (!is_judged(task) || cause == ARL_CLOSED)
        return;
    if (cause == ARL_GAVE_UP && !wait->maybe_taken)
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: reports k%d as taken, but has not learned that",
                      task->process->index, task->index, task->key);
    bool in_first_attempt = !wait->maybe_taken && !wait->maybe_failed;
    if (in_first_attempt && !may_time_out(sim, task))
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: ends with cause %s during its first attempt",
                      task->process->index, task->index, judge_cause_name(cause));
    if (!wait->applies)
        judge_silent_server(sim, task);
    sim->seen[SEEN_FIRST_ATTEMPT_TIMEOUT] |= in_first_attempt;
    sim->seen[SEEN_DEADLINE_AFTER_FAILURE] |= !wait->maybe_taken && wait->applies;
}
