/* judge_timed.c - checks that a timed lock of the current engine follows the server, whatever other
 * clients do to its key. */
#include "sim.h"

#define LOSS_REPORTED_IN (4 * ARL_SECOND)
/* A watcher's interval of 400 ms, two prompt messages of 50 ms, the clock's drift and the loop's delay. */
#define DEL_SEEN_IN (510 * ARL_MS)
#define HEARTBEAT_WITHIN (5100 * ARL_MS)
#define LAST_ATTEMPT_WITHIN (40 * ARL_MS)
#define EXTENSION_SEEN_IN (120 * ARL_MS) /* An extension this long before the limit must be noticed. */
#define CALM_BEFORE (2 * ARL_SECOND)     /* The effects of a fault may last this long. */

static bool is_timed(const struct task *task)
{
    return process_runs_current(task->process) && !task->options.renewed;
}

/* Returns whether the schedule has no renewed locks. */
static bool all_timed(const struct sim *sim)
{
    return sim->plan.timed == 100;
}

/* Returns whether commands have been answered promptly since well before `since`. Reaction times are
 * checked only then. */
static bool is_prompt(const struct sim *sim, const struct process *process, arl_ns since)
{
    return sim->plan.outside_only && judge_is_undisturbed(sim, process, since - CALM_BEFORE);
}

/* Returns whether the task's key has been free, and replies have been prompt, since that time. */
static bool was_available(const struct sim *sim, const struct task *task, arl_ns since)
{
    const struct server_key *key = &sim->server.keys[task->key];
    return key->token == LEDGER_NOBODY && !key->other_type && sim->records[task->key].since <= since &&
           is_prompt(sim, task->process, since);
}

void judge_check_written(struct sim *sim, const struct server_command *command)
{
    const struct task *task = judge_valid_holder(sim, command->token);
    /* The first check may top up a lease that the queue has granted. */
    if (task != NULL && is_timed(task) && task->topped_up && !task->extending && command->ttl > KEEP_TTL)
        sim_violation(sim, JUDGE_WIRE, "a check lengthens token %u", command->token);
}

void judge_checked(struct sim *sim, const struct process *process, const struct message *message)
{
    struct task *task = judge_valid_holder(sim, message->command.token);
    if (task == NULL || message->answer.outcome != ARL_EXECUTED)
        return;
    arl_ns ttl = message->answer.value * ARL_MS, until = judge_valid_until(task);
    task->topped_up |= message->command.ttl == KEEP_TTL;
    arl_ns ttl_less_margin = ttl / 100 * 99 - 2 * ARL_MS;
    bool outlasts_key = until > process_now(process) + ttl;
    bool ends_early = until < arl_ns_min(message->local_at + ttl_less_margin, task->ends_at);
    if (outlasts_key || ends_early)
        sim_violation(sim, JUDGE_BELIEF, "p%d.%d: its lease does not follow a TTL of %lld ms", process->index,
                      task->index, (long long)message->answer.value);
}

void judge_timed_holder(struct sim *sim, const struct task *task)
{
    arl_ns since = sim->now - LOSS_REPORTED_IN;
    if (is_timed(task) && task->token != LEDGER_NOBODY && sim->server.keys[task->key].token != task->token &&
        ledger_token(&sim->ledger, task->token)->taken_at < since && is_prompt(sim, task->process, since))
        sim_violation(sim, JUDGE_BELIEF, "the loss of token %u is not reported", task->token);
}

void judge_timed_grant(struct sim *sim, const struct task *task)
{
    struct token *token = ledger_token(&sim->ledger, task->token);
    bool is_hand_off = token->granted;
    if (is_hand_off && is_timed(task))
        sim_violation(sim, JUDGE_BELIEF, "token %u is handed to a timed lock without asking the server",
                      task->token);
    token->granted = true;
}

static void judge_limit(struct sim *sim, const struct task *task)
{
    struct token *token = ledger_token(&sim->ledger, task->token);
    const struct server_key *key = &sim->server.keys[task->key];
    arl_ns since = sim->now - EXTENSION_SEEN_IN;
    token->ran_out = true;
    token->excused_until = ARL_NEVER;
    if (key->token == task->token && key->expires_at > sim->now + EXTENSION_SEEN_IN && !task->extending &&
        token->changed_at < since && is_prompt(sim, task->process, task->asked_at))
        sim_violation(sim, JUDGE_LIVENESS, "the hold of token %u ends long before its key", task->token);
}

static void judge_giving_up(struct sim *sim, const struct task *task)
{
    arl_ns since =
        task->options.limit == ARL_LIMIT_NONBLOCKING ? task->asked_at - 1 : sim->now - LAST_ATTEMPT_WITHIN;
    if (all_timed(sim) && task->options.limit != ARL_LIMIT_RETRIES && was_available(sim, task, since))
        sim_violation(sim, JUDGE_LIVENESS, "p%d.%d: gives up, but k%d is free", task->process->index,
                      task->index, task->key);
}

static void judge_addition(struct sim *sim, const struct task *task)
{
    /* This allows for rounding and the clock's drift. */
    arl_ns tolerance = 20 * ARL_MS + (sim->now - task->asked_at) / 50;
    arl_ns limit =
        task->ends_at == ARL_NEVER ? ARL_NEVER : clock_reaches(&task->process->clock, task->ends_at);
    if (sim->plan.safe &&
        sim->server.keys[task->key].expires_at < arl_ns_min(task->added_until, limit) - tolerance)
        sim_violation(sim, JUDGE_BELIEF, "an addition to the TTL of token %u is missing", task->token);
}

void judge_timed_event(struct sim *sim, const struct task *task, const struct arl_event *event)
{
    if (event->kind == ARL_EVENT_EXTENDED && event->cause == ARL_DONE)
        judge_addition(sim, task);
    else if (is_timed(task) && event->cause == ARL_LOST && !judge_server_denied(event->reason))
        judge_limit(sim, task);
    else if (is_timed(task) && event->cause == ARL_GAVE_UP)
        judge_giving_up(sim, task);
}

void judge_watchers(struct sim *sim, int key)
{
    const struct server_key *queue = &sim->server.keys[key];
    if (!sim->plan.outside_only || !all_timed(sim) || sim->plan.mixed || sim->server.shared_queue)
        return;
    for (int i = 0; i < queue->count && i < sim->server.watchers; i++) {
        struct token *token = ledger_token(&sim->ledger, queue->entries[i].token);
        if (token->queue.watches_since == 0)
            token->queue.watches_since = sim->now;
        arl_ns since = arl_ns_max(token->queue.watches_since, token->executed_at);
        if (sim->now - since > DEL_SEEN_IN && sim->records[key].disturbed < since - HEARTBEAT_WITHIN &&
            is_prompt(sim, &sim->processes[token->process], since))
            sim_violation(sim, JUDGE_LIVENESS, "token %u is a watcher of k%d, but checks it too rarely",
                          queue->entries[i].token, key);
    }
}

static void on_deleted(struct sim *sim, struct alarm *alarm)
{
    int key = (int)(ALARM_OF(alarm, struct key_record, deleted) - sim->records);
    arl_ns since = sim->now - DEL_SEEN_IN;
    /* Holders of earlier releases do not mark their tokens. */
    if (sim->plan.mixed)
        return;
    for (int i = 0; i < sim->plan.processes; i++) {
        for (int j = 0; j < sim->plan.tasks; j++) {
            const struct task *task = &sim->processes[i].tasks[j];
            if (task->stage == STAGE_WAITING && task->key == key && task->asked_at < since &&
                was_available(sim, task, since))
                sim_violation(sim, JUDGE_LIVENESS, "p%d.%d: has not seen that k%d was deleted", i, j, key);
        }
    }
}

void judge_timed_key_given(struct sim *sim, int key, bool by_queue)
{
    const struct server_key *held = &sim->server.keys[key];
    if (!held->timed) /* The queue announces the next timed holder. */
        sim->records[key].unannounced_until = 0;
    else if (!by_queue && held->count > 0)
        sim->records[key].unannounced_until = sim->now + HEARTBEAT_WITHIN;
}

void judge_deleted(struct sim *sim, int key)
{
    /* If some locks are renewed, waiters learn of a timed holder only if their queue has granted it the
     * key. */
    const struct server_key *held = &sim->server.keys[key];
    bool was_announced = held->token != LEDGER_NOBODY && held->timed && held->by_queue && held->count > 0;
    if (!all_timed(sim) && !was_announced)
        return;
    /* If the network has dropped that push, they learn of it with their next heartbeat. */
    bool needs_push = !all_timed(sim) || sim->server.watchers < sim->plan.processes;
    if (needs_push && sim->records[key].disturbed > sim->now - HEARTBEAT_WITHIN)
        return;
    /* The same holds if a timed holder has bypassed the queue, which then does not announce its timed
     * successors. */
    if (!all_timed(sim) && sim->now < sim->records[key].unannounced_until)
        return;
    sim->seen[SEEN_DEL_IN_LONG_QUEUE] |= sim->plan.outside_only && held->count > sim->server.watchers;
    sim->records[key].deleted.fire = on_deleted;
    agenda_set(&sim->agenda, &sim->records[key].deleted, sim->now + DEL_SEEN_IN);
}
