#include "sim.h"

const char *coverage_name(enum seen seen)
{
    static const char *const names[SEEN_KINDS] = {
        [SEEN_PROMOTION] = "a replica is promoted",
        [SEEN_EMPTY_RESTART] = "the primary restarts empty",
        [SEEN_STALE_RESTART] = "the primary restarts from a snapshot",
        [SEEN_FLUSH] = "FLUSHALL",
        [SEEN_KEY_MISSING] = "the new primary lacks the key of a valid lease",
        [SEEN_KEY_SHORTER] = "the new primary would expire a key before its lease ends",
        [SEEN_SECOND_GRANT] = "a server grants a key during another holder's lease",
        [SEEN_SECOND_PUSH] = "a queue grants a key during another holder's lease",
        [SEEN_OLD_YES] = "a replaced primary grants or renews",
        [SEEN_OLD_YES_TO_STANDBY] = "a replaced primary renews for a standby thread",
        [SEEN_OLD_QUORUM] = "WAIT succeeds on a replaced primary",
        [SEEN_REDIRECTED_YES] = "a redirected command grants or renews",
        [SEEN_SHORT_WAIT] = "WAIT reports too few replicas",
        [SEEN_NO_TERM] = "TERM reports no term",
        [SEEN_GRACE] = "TERM reports a grace period",
        [SEEN_TERM_NO_SCRIPT] = "TERM gets NOSCRIPT",
        [SEEN_SURVIVOR] = "a hold outlasts a change of primary by more than the grace period",
        [SEEN_LATER_HOLD] = "a hold begins after a change of primary"};
    return names[seen];
}

void coverage_new_primary(struct sim *sim, enum seen cause)
{
    sim->seen[cause] = true;
    sim->primary_since = sim->now;
    for (int i = 0; i < sim->plan.keys; i++) {
        const struct server_key *key = &sim_primary(sim)->keys[i];
        const struct task *holder = judge_believer(sim, sim->records[i].holder);
        if (holder == NULL)
            continue;
        if (key->token != sim->records[i].holder)
            sim->seen[SEEN_KEY_MISSING] = true;
        else if (clock_shows(&holder->process->clock, key->expires_at) < judge_belief_until(holder))
            sim->seen[SEEN_KEY_SHORTER] = true;
    }
}

void coverage_executed(struct sim *sim, const struct host *host, const struct conn *conn,
                       const struct message *message, const struct server_answer *answer)
{
    bool replaced = host != sim->replication.primary;
    int verb = message->command.verb;
    if (answer->outcome != ARL_ANSWERED) {
        sim->seen[SEEN_TERM_NO_SCRIPT] |= verb == ARL_TERM;
    } else if (verb == ARL_WAIT) {
        sim->seen[SEEN_SHORT_WAIT] |= answer->value < sim->plan.replicas;
        sim->seen[SEEN_OLD_QUORUM] |= answer->value >= sim->plan.replicas && replaced;
    } else if (verb == ARL_TERM) {
        sim->seen[answer->value < 0 ? SEEN_NO_TERM : SEEN_GRACE] |= answer->value < sim->plan.grace / ARL_MS;
    } else if (net_is_positive(verb, answer->value)) {
        sim->seen[conn->owner == OWNER_STANDBY ? SEEN_OLD_YES_TO_STANDBY : SEEN_OLD_YES] |= replaced;
        sim->seen[SEEN_REDIRECTED_YES] |= message->redirected;
    }
}

void coverage_key_given(void *ctx, int key, uint32_t token, bool by_queue)
{
    struct sim *sim = ctx;
    uint32_t holder = sim->records[key].holder;
    sim->queued += by_queue;
    if (holder != token && judge_believer(sim, holder) != NULL)
        sim->seen[by_queue ? SEEN_SECOND_PUSH : SEEN_SECOND_GRANT] = true;
}
