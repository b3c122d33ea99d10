/* judge_limit.c - a renewed lock with a time limit (at_most) lasts until that limit and no longer, both in
 * its engine and on the server. */
#include "sim.h"

#define LOSS_REPORTED_IN (5 * ARL_MS)

/* Returns the longest TTL that K may have if `rest` remains: the lease needs its safety margin. */
static arl_ns longest_ttl(arl_ns rest)
{
    return rest + rest / 50 + 5 * ARL_MS;
}

void judge_limit_written(struct sim *sim, const struct server_command *command, bool by_watchdog)
{
    const struct task *task = judge_valid_holder(sim, command->token);
    if (task == NULL || task->ends_at == ARL_NEVER)
        return;
    arl_ns rest = task->ends_at - process_now(task->process);
    if (command->ttl > longest_ttl(rest))
        sim_violation(sim, JUDGE_WIRE, "token %u gets a TTL of %lld ms, but its time limit is in %lld ms",
                      command->token, (long long)(command->ttl / ARL_MS), (long long)(rest / ARL_MS));
    sim->seen[SEEN_WATCHDOG_TO_LIMIT] |= by_watchdog && command->ttl >= rest;
}

void judge_limit_grant(struct sim *sim, const struct task *task)
{
    struct token *token = ledger_token(&sim->ledger, task->token);
    bool is_hand_off = token->granted;
    if (!is_hand_off)
        return;
    sim->seen[SEEN_HAND_OFF_WITH_LIMIT] |= task->at_most != ARL_NEVER;
    bool had_limit = token->ending_from != 0;
    if (had_limit && process_now(task->process) > token->ending_from)
        sim_violation(sim, JUDGE_LIVENESS, "token %u is handed off just before its time limit", task->token);
    token->ending_from = 0;
}

void judge_limit_holder(struct sim *sim, struct task *task)
{
    if (task->ends_at == ARL_NEVER)
        return;
    ledger_token(&sim->ledger, task->token)->ending_from = task->ends_at - task->options.ttl / 2;
    arl_ns until = judge_valid_until(task);
    if (until > task->ends_at)
        sim_violation(sim, JUDGE_BELIEF, "the lease of token %u outlasts its time limit", task->token);
    task->reaches_limit = until == task->ends_at;
}

static void judge_limit_reached(struct sim *sim, const struct task *task)
{
    const struct process *process = task->process;
    if (process_now(process) < task->ends_at) {
        sim_violation(sim, JUDGE_BELIEF, "token %u is lost for a time limit that it has not reached",
                      task->token);
        return;
    }
    bool stalled = process_inactive_until(process) >= clock_reaches(&process->clock, task->ends_at);
    if (!stalled && process_now(process) > task->ends_at + LOSS_REPORTED_IN + sim->plan.delay)
        sim_violation(sim, JUDGE_LIVENESS, "the time limit of token %u is reported late", task->token);
    sim->seen[SEEN_LIMIT] = true;
    sim->seen[SEEN_LIMIT_IN_STALL] |= stalled;
}

void judge_limit_event(struct sim *sim, const struct task *task, const struct arl_event *event)
{
    if (!task->options.renewed || !process_runs_current(task->process) || event->cause != ARL_LOST ||
        event->kind != ARL_EVENT_ENDED)
        return;
    if (event->reason == ARL_TTL_ELAPSED)
        judge_limit_reached(sim, task);
    else if (task->reaches_limit && !judge_server_denied(event->reason))
        sim_violation(sim, JUDGE_BELIEF, "token %u has reached its time limit, but is lost for reason %s",
                      task->token, judge_reason_name(event->reason));
    else if (sim->plan.calm)
        sim_violation(sim, JUDGE_LIVENESS, "token %u is lost, but nothing has failed", task->token);
}
