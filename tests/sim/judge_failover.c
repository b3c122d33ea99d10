/* judge_failover.c - mutual exclusion across replicated servers, and the availability that protection must
 * leave. No single server is authoritative here, so the engines are compared with each other. */
#include "sim.h"

/* ---- the steps of the safety argument ----
 *
 * An overlap needs a rival at the right moment. These checks do not, so they find errors of a millisecond. */

/* Returns when the grace period of the host's term ends, or ARL_NEVER if it has no term. */
static arl_ns grace_ends_at(const struct sim *sim, const struct host *host)
{
    const struct node *node = &host->node;
    bool in_term = host->up && node->is_primary && node_in_term(node, sim->plan.replicas);
    return in_term ? node->term.since + sim->plan.grace : ARL_NEVER;
}

/* Returns the earliest time at which a rival could begin a hold on this host, given its current state. */
static arl_ns open_to_rival_at(const struct sim *sim, const struct host *host, int key, uint32_t token)
{
    const struct server_key *stored = &host->node.server.keys[key];
    int followers = 0;
    for (int i = 0; i < sim->plan.nodes; i++) { /* A replica that has yet to connect will begin a new term. */
        const struct host *other = &sim->replication.hosts[i];
        followers += other->follows == host && other->stream != STREAM_DISCONNECTED;
    }
    if (followers < sim->plan.replicas)
        return ARL_NEVER;
    return arl_ns_max(grace_ends_at(sim, host), stored->token == token ? stored->expires_at : 0);
}

static void judge_lease(struct sim *sim, const struct task *task, uint32_t token)
{
    arl_ns until = judge_valid_until(task);
    if (sim->plan.control != CONTROL_NONE)
        return;
    if (!ledger_token(&sim->ledger, token)->after_grace)
        sim_violation(sim, JUDGE_BELIEF, "the hold of token %u began in a grace period", token);
    /* A new term could begin at any moment. */
    if (until > clock_shows(&task->process->clock, sim->now + sim->plan.grace))
        sim_violation(sim, JUDGE_BELIEF, "the lease of token %u is longer than the grace period", token);
    for (int i = 0; i < sim->plan.nodes; i++) {
        arl_ns at = open_to_rival_at(sim, &sim->replication.hosts[i], task->key, token);
        if (at != ARL_NEVER && until > clock_shows(&task->process->clock, at))
            sim_violation(sim, JUDGE_BELIEF, "s%d could grant k%d before the lease of token %u ends", i,
                          task->key, token);
    }
}

void judge_host(struct sim *sim, const struct host *host, const struct server_command *command,
                const struct server_answer *answer)
{
    if (answer->outcome == ARL_EXECUTED && net_is_positive(command->verb, answer->value))
        ledger_token(&sim->ledger, command->token)->after_grace |= sim->now >= grace_ends_at(sim, host);
}

/* ---- two holders ---- */

/* An overlap is a violation inside the guarantee. In a control, it is the expected result. */
static void report_overlap(struct sim *sim, const struct task *task, uint32_t token, uint32_t other)
{
    NOTE(sim, "tokens %u and %u overlap", token, other);
    sim->overlapped = sim->stopped = true;
    if (sim->plan.control == CONTROL_NONE)
        sim_violation(sim, JUDGE_EXCLUSION,
                      "p%d and p%d both hold k%d (tokens %u and %u; %d servers, replicas=%d)",
                      task->process->index, ledger_token(&sim->ledger, other)->process, task->key, token,
                      other, sim->plan.nodes, sim->plan.replicas);
}

void judge_exclusion(struct sim *sim, const struct task *task, uint32_t number)
{
    struct token *token = ledger_token(&sim->ledger, number);
    uint32_t *holder = &sim->records[task->key].holder;
    bool primary_has_changed = sim->primary_since != 0;
    if (*holder != number) {
        /* A lease that comes back after another holder's turn has hidden that turn from its task. */
        bool comes_back = token->held_since != 0;
        if (judge_valid_holder(sim, *holder) != NULL || comes_back)
            report_overlap(sim, task, number, *holder);
        *holder = number;
        token->held_since = sim->now;
        sim->seen[SEEN_LATER_HOLD] |= primary_has_changed;
    }
    sim->seen[SEEN_SURVIVOR] |=
        token->held_since < sim->primary_since && sim->now > sim->primary_since + sim->plan.grace;
    judge_lease(sim, task, number);
}

/* ---- healthy servers ---- */

arl_ns judge_owed_until(struct sim *sim, const struct task *task)
{
    const struct server_key *key = &sim_primary(sim)->keys[task->key];
    if (task->options.renewed)
        return task->ends_at;
    /* The engine knows K's expiry only if its latest command was a check that changed nothing. */
    if (!sim->plan.healthy || task->extending || key->token != task->token ||
        ledger_token(&sim->ledger, task->token)->renewed_for != KEEP_TTL)
        return 0;
    arl_ns tolerance = 100 * ARL_MS + sim->plan.grace / 10;
    return clock_shows(&task->process->clock, key->expires_at - tolerance);
}

void judge_failover_event(struct sim *sim, const struct task *task, const struct arl_event *event)
{
    if (!sim->plan.healthy)
        return;
    bool was_ever_blocked = task->process->stalled_until != 0; /* judge_kept covers blocked loops. */
    if (event->cause == ARL_LOST && !was_ever_blocked &&
        process_now(task->process) < judge_owed_until(sim, task))
        sim_violation(sim, JUDGE_LIVENESS, "token %u is lost, but no server has failed", task->token);
    if (event->cause == ARL_SERVER_ERROR && !sim->plan.first_use)
        sim_violation(sim, JUDGE_LIVENESS, "p%d.%d: gets an error, but no server has failed",
                      task->process->index, task->index);
}
