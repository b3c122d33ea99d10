/* judge_queue.c - checks which waiter the server-side queue serves. It is the oldest, unless the previous
 * grant came too late and the queue is long. */
#include "sim.h"

void judge_queue_withdrawn(struct sim *sim, const struct task *task)
{
    const uint8_t *id = core_current.wanted_token(task->process->engine, sim->key_names[task->key]);
    if (id != NULL && core_current.state(task->handle) == ARL_WAITING && !task_shares_key(sim, task))
        ledger_token(&sim->ledger, ledger_find(sim, id))->queue.withdrawn = true;
}

void judge_queue_informed(struct sim *sim, uint32_t token)
{
    ledger_token(&sim->ledger, token)->queue.informed = true;
}

void judge_queue_written(struct sim *sim, const struct server_command *command)
{
    const struct token *token = ledger_token(&sim->ledger, command->token);
    if (command->verb != ARL_LEAVE || command->earlier_release)
        return;
    if (command->late && (token->granted || token->queue.withdrawn))
        sim_violation(sim, JUDGE_WIRE, "token %u claims a late grant, but its waiter did not give up",
                      command->token);
    if (!command->late && token->queued && !token->queue.informed && !token->queue.withdrawn)
        sim_violation(sim, JUDGE_WIRE, "token %u does not report that its waiter gave up", command->token);
}

void judge_queue_executed(struct sim *sim, const struct server_command *command)
{
    const struct server_key *key = &sim->server.keys[command->key];
    struct queue_record *record = &ledger_token(&sim->ledger, command->token)->queue;
    struct key_record *of_key = &sim->records[command->key];
    of_key->serves_newest =
        command->late && key->token == command->token && key->count > sim->server.max_short_queue;
    if (command->verb == ARL_JOIN) {
        record->arrival = ++of_key->arrivals;
        record->holds_ahead = key->count + (key->token != LEDGER_NOBODY);
    }
}

/* Other faults lose or repeat entries, and a twin's entries stay in the queue when this key is served. */
static bool is_orderly(const struct sim *sim)
{
    return (sim->plan.calm || sim->plan.outside_only) && !sim->server.shared_queue;
}

void judge_queue_served(struct sim *sim, int key, uint32_t token)
{
    const struct server_key *queue = &sim->server.keys[key];
    bool serves_newest = sim->records[key].serves_newest;
    int arrival = ledger_token(&sim->ledger, token)->queue.arrival;
    sim->seen[SEEN_LATE_GRANT] |= serves_newest && queue->count > 0;
    for (int i = 0; is_orderly(sim) && i < queue->count; i++) {
        uint32_t other = queue->entries[i].token;
        bool other_is_newer = ledger_token(&sim->ledger, other)->queue.arrival > arrival;
        if (serves_newest ? other_is_newer : !other_is_newer)
            sim_violation(sim, JUDGE_WIRE, "token %u gets k%d before token %u, which is %s", token, key,
                          other, serves_newest ? "newer" : "older");
    }
}

void judge_queue_hold(struct sim *sim, const struct task *task)
{
    const struct server_key *queue = &sim->server.keys[task->key];
    bool is_hand_off = ledger_token(&sim->ledger, task->token)->granted;
    if (!is_orderly(sim) || is_hand_off || queue->token != task->token || !queue->by_queue)
        return;
    for (int i = 0; i < queue->count; i++) {
        uint32_t other = queue->entries[i].token;
        if (--ledger_token(&sim->ledger, other)->queue.holds_ahead < 0)
            sim_violation(sim, JUDGE_WIRE,
                          "token %u waits for more holds than there were entries ahead of it", other);
    }
}
