/* judge_rescue.c - the rescue thread connects only for a lease in danger, a bounded number of times, and
 * keeps every lease unless a fault hinders it. The other checkers verify that its renewals are safe. */
#include "sim.h"

#define MAX_ATTEMPTS 4 /* This limit applies to the last third of a lease. */

/* Returns for how long one renewal makes the task's lease valid. */
static arl_ns period_of(const struct sim *sim, const struct task *task)
{
    if (!plan_protects(&sim->plan))
        return task->options.ttl;
    return task->options.renewed ? arl_ns_min(task->options.ttl, sim->plan.grace) : sim->plan.grace;
}

/* Returns whether the task has a valid lease that may be renewed, with at most so many thirds left. */
static bool is_due(const struct sim *sim, const struct task *task, int thirds)
{
    arl_ns now = process_now(task->process), until = judge_valid_until(task);
    return until > now && until < task->ends_at && judge_may_rescue(task) &&
           (task->options.renewed || plan_protects(&sim->plan)) &&
           until - now <= period_of(sim, task) / 3 * thirds;
}

/* Returns whether the task's lease justifies a connection. */
static bool is_in_danger(const struct sim *sim, const struct task *task)
{
    return is_due(sim, task, 1);
}

/* Returns whether the thread renews the task's lease once it has a connection. */
static bool joins_rescue(const struct sim *sim, const struct task *task)
{
    return is_due(sim, task, 2);
}

void judge_rescue_grant(struct task *task)
{
    arl_ns now = process_now(task->process);
    task->rescue = (struct rescue_record){.not_before = now + (judge_valid_until(task) - now) / 2};
}

/* Nothing wakes the thread if a reply shortens a lease or restarts its stall_limit. */
void judge_rescue_next_check(struct sim *sim, const struct process *process)
{
    for (int i = 0; i < sim->plan.tasks; i++) {
        const struct task *task = &process->tasks[i];
        if (task->options.renewed && judge_has_lease(task) &&
            process->rescue.check_at > process_now(process) + period_of(sim, task) / 3)
            sim_violation(sim, JUDGE_LIVENESS,
                          "the rescue thread may sleep through the last third of token %u", task->token);
    }
}

void judge_rescue_attempt(struct sim *sim, struct process *process)
{
    arl_ns now = process_now(process);
    bool in_danger = false, justified = false;
    for (int i = 0; i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        struct rescue_record *record = &task->rescue;
        if (!joins_rescue(sim, task))
            continue;
        bool repeats = record->valid_until == judge_valid_until(task);
        if (is_in_danger(sim, task) && now >= record->not_before) {
            in_danger = true;
            arl_ns retry_delay = period_of(sim, task) / 3 / MAX_ATTEMPTS;
            justified |= !repeats || now - record->attempted_at > retry_delay;
            sim->seen[SEEN_RESCUE_RETRY] |= repeats;
        }
        record->not_before = 0; /* Once a lease has joined an attempt, only the retry delay applies. */
        record->attempted_at = now;
        record->valid_until = judge_valid_until(task);
    }
    if (!justified)
        sim_violation(sim, JUDGE_WIRE, "p%d: its rescue thread connects %s", process->index,
                      in_danger ? "too often" : "although no lease is in danger");
}

void judge_rescue_written(struct sim *sim, struct task *task, const struct server_command *command)
{
    const struct process *process = task->process;
    const struct token *token = ledger_token(&sim->ledger, command->token);
    if (!judge_may_rescue(task))
        sim_violation(sim, JUDGE_WIRE, "token %u is rescued %s", command->token,
                      process->stall.has_moved ? "at a server that its client has left"
                                               : "after its stall_limit");
    else if (token->retired || judge_valid_holder(sim, command->token) != task || !joins_rescue(sim, task))
        sim_violation(sim, JUDGE_WIRE, "token %u is rescued, but is not due", command->token);
    else if (!task->options.renewed && command->ttl > KEEP_TTL)
        sim_violation(sim, JUDGE_WIRE, "a rescue lengthens the timed lock of token %u", command->token);
    judge_limit_written(sim, command, false);
    task->rescue.sent_at = process_now(process);
    sim->seen[SEEN_RESCUE_IN_SERIES] |=
        process_now(process) > arl_ns_add(token->last_confirmed_at, task->options.stall_limit);
    sim->seen[SEEN_RESCUE_TO_LIMIT] |= command->ttl >= task->ends_at - process_now(process);
    const struct conn *watchdog = process->watchdog.conn;
    bool loop_renews = process->silence.renewal.request != 0;
    bool watchdog_renews =
        watchdog != NULL && !(arl_link_alone(&watchdog->commands) && arl_link_alone(&watchdog->replies));
    sim->seen[SEEN_THREE_RENEWERS] |= loop_renews && watchdog_renews;
}

void judge_rescue_batch(struct sim *sim, const struct process *process)
{
    for (int i = 0; i < sim->plan.tasks; i++) {
        const struct task *task = &process->tasks[i];
        if (task->options.renewed && joins_rescue(sim, task) && task->rescue.sent_at != process_now(process))
            sim_violation(sim, JUDGE_WIRE, "token %u is missing from a rescue", task->token);
    }
}

/* An attempt is slow if it takes a twentieth of the shortest lease that a task can have. */
bool judge_rescue_is_hindered(const struct sim *sim, const struct process *process)
{
    const struct rescue *rescue = &process->rescue;
    arl_ns shortest = arl_ns_min(sim->plan.ttl, arl_ns_max(sim->plan.ttl / 3, 300 * ARL_MS));
    if (sim->plan.short_limits)
        shortest = MIN_TTL;
    if (plan_protects(&sim->plan))
        shortest = arl_ns_min(shortest, sim->plan.grace);
    return rescue->attempting && (rescue->failed || sim->now - rescue->began_at > shortest / 20);
}

/* Returns whether the thread had a sixth of the lease to act in, which is enough for two attempts that are
 * not slow. It retries after a twelfth, checks a new hold halfway, and notices the effect of another reply
 * within a third. */
static bool had_time(const struct sim *sim, const struct task *task, arl_ns until)
{
    const struct process *process = task->process;
    arl_ns period = period_of(sim, task), replied_at = clock_shows(&process->clock, process->replied_at);
    arl_ns hindered_until = arl_ns_max(process->rescue.hindered_until, process->paused_until);
    bool free_to_act = clock_shows(&process->clock, hindered_until) < until - period / 4 &&
                       task->rescue.excluded_until < until - period / 4;
    bool noticed_hold = task->rescue.held_at < until - period / 3;
    bool noticed_replies = task->rescue.late_reply_at < until - period / 2 &&
                           (replied_at <= task->granted_at || replied_at < until - period / 2);
    return free_to_act && noticed_hold && noticed_replies;
}

void judge_rescued(struct sim *sim, const struct process *process)
{
    if (!plan_keeps_keys(&sim->plan) || !process->rescue.allowed || judge_rescue_is_hindered(sim, process))
        return;
    for (int i = 0; i < sim->plan.tasks; i++) {
        const struct task *task = &process->tasks[i];
        arl_ns until = judge_valid_until(task);
        if (task->stage != STAGE_HELD || !judge_has_expired_lease(task))
            continue;
        arl_ns owed_until = task->options.renewed                ? task->ends_at
                            : task->token_to_keep == task->token ? task->kept_until
                                                                 : 0;
        if (until < arl_ns_min(owed_until, judge_stall_ends_at(task)) && !process->stall.has_moved &&
            had_time(sim, task, until))
            sim_violation(sim, JUDGE_LIVENESS, "p%d.%d: the rescue thread did not keep token %u",
                          process->index, i, task->token);
    }
}

void judge_rescue_watchdog_reply(struct sim *sim, struct process *process, uint32_t token)
{
    judge_rescued(sim, process);
    for (int i = 0; i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        if (task->token == token && !judge_has_valid_lease(task))
            task->rescue.late_reply_at = process_now(process);
    }
}
