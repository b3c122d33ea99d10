/* judge_failover.c - mutual exclusion across replicated servers, and the availability that protection must
 * leave. No single server is authoritative here, so the engines are compared with each other. */
#include "sim.h"

/* An overlap is a finding inside the guarantee. In a control it is the expected result. */
static void report_overlap(struct sim *sim, const struct task *task, uint32_t token, uint32_t other)
{
    NOTE(sim, "tokens %u and %u overlap", token, other);
    sim->overlapped = sim->stopped = true;
    if (sim->plan.control == CONTROL_NONE)
        sim_blame(sim, JUDGE_EXCLUSION, "p%d and p%d both hold k%d (tokens %u and %u; %d servers, replicas=%d)",
                  task->process->index, ledger_token(&sim->ledger, other)->process, task->key, token, other,
                  sim->plan.nodes, sim->plan.replicas);
}

void judge_exclusion(struct sim *sim, const struct task *task, uint32_t number)
{
    struct token *token = ledger_token(&sim->ledger, number);
    uint32_t *holder = &sim->records[task->key].holder;
    if (*holder != number) {
        /* A lease that comes back after another holder's turn has hidden that turn from its task. */
        if (judge_believer(sim, *holder) != NULL || token->held_since != 0)
            report_overlap(sim, task, number, *holder);
        *holder = number;
        token->held_since = sim->now;
        sim->seen[SEEN_LATER_HOLD] |= sim->primary_since != 0;
    }
    sim->seen[SEEN_SURVIVOR] |=
        token->held_since < sim->primary_since && sim->now > sim->primary_since + sim->plan.grace;
    if (plan_protects(&sim->plan) && judge_belief_until(task) - process_now(task->process) > sim->plan.grace)
        sim_blame(sim, JUDGE_BELIEF, "the lease of token %u is longer than the grace period", number);
}

/* May the lease have ended because its loop was blocked for longer than the standby thread covers? */
static bool has_outlasted_standby(const struct task *task)
{
    return task->want.stall_limit != ARL_NEVER && task->process->stalled_until > task->asked_at;
}

static void judge_healthy_loss(struct sim *sim, const struct task *task)
{
    const struct server_key *key = &sim_primary(sim)->keys[task->key];
    arl_ns margin = 100 * ARL_MS + sim->plan.grace / 20;
    /* An extension at the last moment may be confirmed too late. */
    bool early = key->token == task->token && key->expires_at > sim->now + margin && !task->extending;
    if (task->want.renewed || early)
        sim_blame(sim, JUDGE_LIVENESS, "token %u is lost, but no server has failed", task->token);
}

void judge_failover_event(struct sim *sim, const struct task *task, const struct arl_event *event)
{
    if (!sim->plan.healthy)
        return;
    if (event->cause == ARL_LOST && !has_outlasted_standby(task))
        judge_healthy_loss(sim, task);
    if (event->cause == ARL_SERVER_ERROR && !sim->plan.first_use)
        sim_blame(sim, JUDGE_LIVENESS, "p%d.%d: gets an error, but no server has failed", task->process->index,
                  task->index);
}
