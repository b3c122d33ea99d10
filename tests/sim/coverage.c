#include "sim.h"

const char *coverage_name(enum seen seen)
{
    static const char *const names[SEEN_KINDS] = {
        [SEEN_GAP] = "a release waits through the longest gap",
        [SEEN_SLOW_LEAVE] = "a release stops waiting for the reply to its LEAVE",
        [SEEN_DROPPED_IN_GAP] = "a release is cancelled between its RELEASE and its LEAVE",
        [SEEN_ROLLBACK] = "a call ends with a command ready to be written",
        [SEEN_ROLLBACK_IN_BARRIER] = "such a command is written while a barrier is unanswered",
        [SEEN_SLOW_FIRST_ATTEMPT] = "a first attempt outlasts the wait timeout",
        [SEEN_FIRST_ATTEMPT_TIMEOUT] = "a wait ends because its first attempt has timed out",
        [SEEN_DEADLINE_AFTER_FAILURE] = "a wait with a timeout ends after a failure",
        [SEEN_LONG_RENEWED_TTL] = "a queued waiter gets a renewed lock with a TTL above 10 s",
        [SEEN_LONG_TIMED_TTL] = "a queued waiter gets a timed lock with a TTL above 10 s",
        [SEEN_LATE_GRANT] = "a late grant goes to the newest waiter",
        [SEEN_DEL_IN_LONG_QUEUE] = "a timed lock is deleted while more processes wait than watch it",
        [SEEN_LIMIT] = "a renewed lock reaches its time limit",
        [SEEN_LIMIT_IN_STALL] = "a time limit passes while the loop is blocked or the process is suspended",
        [SEEN_WATCHDOG_TO_LIMIT] = "the watchdog thread renews a lock up to its time limit",
        [SEEN_HAND_OFF_WITH_LIMIT] = "a local hand-off to a holder with a time limit",
        [SEEN_RESCUE] = "the rescue thread renews a lease while the GIL is kept",
        [SEEN_RESCUE_RETRY] = "the rescue thread repeats an attempt",
        [SEEN_RESCUE_IN_SERIES] =
            "the rescue thread renews a lease after stalls that add up to its stall_limit",
        [SEEN_MOVE_UNDONE] = "a loop still uses a server that a lookup has not found",
        [SEEN_MOVE_WHILE_RUNNING] = "a process finds that its address has moved while its loop runs",
        [SEEN_MOVE_IN_STALL] = "a process finds that its address has moved during a stall",
        [SEEN_OUTDATED_LOOKUP] = "a late answer to a lookup contradicts a newer one",
        [SEEN_RESCUE_TO_LIMIT] = "the rescue thread renews a lock up to its time limit",
        [SEEN_RESCUE_AFTER_LOSS] = "the rescue thread delivers a positive reply after a loss",
        [SEEN_THREE_RENEWERS] = "all three threads have an unanswered renewal",
        [SEEN_PROMOTION] = "a replica is promoted",
        [SEEN_EMPTY_RESTART] = "the primary restarts empty",
        [SEEN_STALE_RESTART] = "the primary restarts from a snapshot",
        [SEEN_FLUSH] = "FLUSHALL",
        [SEEN_RETURNED] = "a replica returns from a restarted former primary",
        [SEEN_SAME_ID] = "a restarted replica is promoted with the replication ID of its term key",
        [SEEN_BACKUP_COUNTS] = "a term begins only because a backup counts as a replica",
        [SEEN_REINSTATED] = "a former primary is reinstated without a change of role",
        [SEEN_COUNTED_TWICE] = "WAIT succeeds only because it counts a replica twice",
        [SEEN_TERM_KEPT] = "a term continues with another replication ID",
        [SEEN_OTHER_TERM] = "a client with another value of replicas runs TERM",
        [SEEN_KEY_MISSING] = "the new primary lacks the key of a valid lease",
        [SEEN_KEY_SHORTER] = "the new primary would expire a key before its lease ends",
        [SEEN_SECOND_GRANT] = "a server grants a key during another holder's lease",
        [SEEN_SECOND_PUSH] = "a queue grants a key during another holder's lease",
        [SEEN_OLD_GRANT] = "a replaced primary grants or renews",
        [SEEN_OLD_GRANT_TO_WATCHDOG] = "a replaced primary renews for a watchdog thread",
        [SEEN_OLD_GRANT_TO_RESCUE] = "a replaced primary renews for a rescue thread",
        [SEEN_OLD_QUORUM] = "WAIT succeeds on a replaced primary",
        [SEEN_REDIRECTED_GRANT] = "a redirected command grants or renews",
        [SEEN_SHORT_WAIT] = "WAIT reports too few replicas",
        [SEEN_NO_TERM] = "TERM reports no term",
        [SEEN_GRACE] = "TERM reports a grace period",
        [SEEN_TERM_NO_SCRIPT] = "TERM gets NOSCRIPT",
        [SEEN_UNCONFIRMED] = "a refused waiter gets an error instead of \"busy\"",
        [SEEN_LONG_WAIT] = "WAIT succeeds after more than its usual timeout",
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
        const struct task *holder = judge_valid_holder(sim, sim->records[i].holder);
        if (holder == NULL)
            continue;
        if (key->token != sim->records[i].holder)
            sim->seen[SEEN_KEY_MISSING] = true;
        else if (clock_shows(&holder->process->clock, key->expires_at) < judge_valid_until(holder))
            sim->seen[SEEN_KEY_SHORTER] = true;
    }
}

void coverage_attached(struct sim *sim, struct host *host)
{
    if (host->follows != sim->replication.primary)
        return;
    sim->seen[SEEN_RETURNED] |= host->has_strayed;
    host->has_strayed = false;
}

void coverage_term(struct sim *sim, const struct node *node)
{
    int replicas = sim->plan.replicas;
    if (!node->is_primary)
        return;
    if (node_in_term(node, replicas))
        sim->seen[SEEN_TERM_KEPT] |= node->term.of.id != node->is.id;
    else
        sim->seen[SEEN_BACKUP_COUNTS] |=
            node->listed[BACKUP_SLOT].connected && node_acks(node, -1) == replicas;
}

static int distinct_acks(const struct node *node, int64_t offset)
{
    int count = 0;
    for (int i = 0; i < NODES_MAX; i++) {
        const struct listed_replica *one = &node->listed[i], *other = &node->listed[i + NODES_MAX];
        count += (one->connected && one->acked >= offset) || (other->connected && other->acked >= offset);
    }
    return count;
}

void coverage_executed(struct sim *sim, const struct host *host, const struct conn *conn,
                       const struct message *message, const struct server_answer *answer)
{
    bool replaced = host != sim->replication.primary;
    int verb = message->command.verb;
    if (answer->outcome != ARL_EXECUTED) {
        sim->seen[SEEN_TERM_NO_SCRIPT] |= verb == ARL_TERM;
    } else if (verb == ARL_WAIT) {
        sim->seen[SEEN_SHORT_WAIT] |= answer->value < sim->plan.replicas;
        sim->seen[SEEN_OLD_QUORUM] |= answer->value >= sim->plan.replicas && replaced;
        sim->seen[SEEN_LONG_WAIT] |=
            answer->value >= sim->plan.replicas && sim->now - message->arrives_at > judge_usual_wait(sim);
        sim->seen[SEEN_COUNTED_TWICE] |= answer->value >= sim->plan.replicas && conn->written > 0 &&
                                         distinct_acks(&host->node, conn->written) < sim->plan.replicas;
    } else if (verb == ARL_TERM) {
        sim->seen[answer->value <= ARL_TERM_NONE ? SEEN_NO_TERM : SEEN_GRACE] |=
            answer->value < sim->plan.grace / ARL_MS;
    } else if (net_is_positive(verb, answer->value)) {
        sim->seen[SEEN_OLD_GRANT] |= replaced && conn->owner == OWNER_LOOP;
        sim->seen[SEEN_OLD_GRANT_TO_WATCHDOG] |= replaced && conn->owner == OWNER_WATCHDOG;
        sim->seen[SEEN_OLD_GRANT_TO_RESCUE] |= replaced && conn->owner == OWNER_RESCUE;
        sim->seen[SEEN_REDIRECTED_GRANT] |= message->redirected;
    }
}

void coverage_key_given(void *ctx, int key, uint32_t token, bool by_queue)
{
    struct sim *sim = ctx;
    uint32_t holder = sim->records[key].holder;
    sim->queued += by_queue;
    if (holder != token && judge_valid_holder(sim, holder) != NULL)
        sim->seen[by_queue ? SEEN_SECOND_PUSH : SEEN_SECOND_GRANT] = true;
}
