/* judge_barrier.c - what a protected engine concludes from WAIT and TERM, apart from its leases: when it
 * may report a lock as busy, and for how long WAIT may block the connection. */
#include "sim.h"

#define USUAL_WAIT (500 * ARL_MS)
#define MAX_WAIT (5 * ARL_SECOND)
#define RECENT_REFUSAL (30 * ARL_MS) /* A refusal as recent as this replaces a waiter's last attempt. */

static bool asks_for_key(int verb)
{
    return verb == ARL_TRY || server_verb_queues(verb) || verb == ARL_RENEW || verb == ARL_CHECK;
}

static bool awaits_barrier(const struct key_attempt *attempt)
{
    return attempt->token != LEDGER_NOBODY;
}

/* ---- the timeout of WAIT ---- */

arl_ns judge_usual_wait(const struct sim *sim)
{
    return arl_ns_min(sim->plan.reply_timeout / 4, USUAL_WAIT);
}

void judge_barrier_written(struct sim *sim, struct process *process, const struct arl_command *command)
{
    struct barrier_record *record = &process->barrier;
    if (asks_for_key(command->verb))
        record->attempts[sim_key_of(command)].written_at = sim->now;
    if (command->verb != ARL_WAIT)
        return;
    record->wait_sent_at = command->sent_at;
    arl_ns justified = arl_ns_min(record->justified_wait, arl_ns_min(sim->plan.grace / 2, MAX_WAIT));
    arl_ns expected = arl_ns_max(justified, judge_usual_wait(sim));
    if (command->ttl != expected)
        sim_violation(sim, JUDGE_LIVENESS,
                      "p%d: WAIT may block for %lld ms, but the replicas' replies call for %lld ms",
                      process->index, (long long)(command->ttl / ARL_MS), (long long)(expected / ARL_MS));
}

/* Missing replicas justify no longer WAIT. Slow ones do, until they have acknowledged a write quickly. */
static void limit_wait(struct barrier_record *record, int64_t term_ms)
{
    bool has_written = false;
    for (int i = 0; i < KEYS_MAX; i++)
        has_written |= awaits_barrier(&record->attempts[i]) && !record->attempts[i].refused;
    bool replicas_missing = term_ms <= ARL_TERM_NONE;
    if (replicas_missing)
        record->justified_wait = 0;
    else
        record->justified_wait = arl_ns_max(2 * record->wait_took, has_written ? 0 : record->justified_wait);
}

/* ---- refusals ---- */

static bool serves_waiters(struct sim *sim, const struct process *process, int key, uint32_t token)
{
    const uint8_t *wanted = process->core->wanted_token(process->engine, sim->key_names[key]);
    return wanted != NULL && ledger_find(sim, wanted) == token &&
           arl_key_holder(process->engine, sim->key_names[key], sim->plan.key_length) == NULL;
}

static enum refusal refusal_after(const struct sim *sim, const struct barrier_record *record, int64_t term_ms)
{
    bool replicated = sim->plan.replicas == 0 || record->acknowledged;
    bool in_grace_period = term_ms * ARL_MS < sim->plan.grace;
    if (!replicated || in_grace_period)
        return REFUSAL_UNCONFIRMED;
    /* The engine allows for clock drift. */
    return term_ms * ARL_MS < sim->plan.grace / 100 * CLOCK_FAST_PERCENT ? REFUSAL_BORDERLINE
                                                                         : REFUSAL_CONFIRMED;
}

static void settle(struct sim *sim, struct process *process, int64_t term_ms)
{
    struct barrier_record *record = &process->barrier;
    limit_wait(record, term_ms);
    for (int i = 0; i < sim->plan.keys; i++) {
        struct key_attempt *attempt = &record->attempts[i];
        if (awaits_barrier(attempt) && serves_waiters(sim, process, i, attempt->token))
            attempt->refusal = refusal_after(sim, record, term_ms);
        attempt->token = LEDGER_NOBODY;
    }
}

void judge_barrier_disconnected(struct process *process)
{
    for (int i = 0; i < KEYS_MAX; i++)
        process->barrier.attempts[i].token = LEDGER_NOBODY;
}

void judge_barrier_replied(struct sim *sim, struct process *process, const struct message *message)
{
    struct barrier_record *record = &process->barrier;
    struct key_attempt *attempt = &record->attempts[message->command.key];
    const struct server_answer *answer = &message->answer;
    bool answered = answer->outcome == ARL_EXECUTED;
    int verb = message->command.verb;
    if (verb == ARL_WAIT) {
        record->wait_took = process_now(process) - record->wait_sent_at;
        record->acknowledged = answered && answer->value >= sim->plan.replicas;
    } else if (verb == ARL_TERM && answer->outcome != ARL_NO_SCRIPT) {
        settle(sim, process, answered ? answer->value : ARL_TERM_NONE);
    } else if (asks_for_key(verb) && message->redirected) { /* No barrier covers another server. */
        attempt->refusal = REFUSAL_BORDERLINE;
    } else if (asks_for_key(verb)) {
        attempt->refused = answered && !net_is_positive(verb, answer->value);
        attempt->token = answered ? message->command.token : LEDGER_NOBODY;
    }
}

bool judge_is_unconfirmed(const struct sim *sim, const struct task *task)
{
    return plan_protects(&sim->plan) &&
           task->process->barrier.attempts[task->key].refusal != REFUSAL_CONFIRMED;
}

/* The grace period may have ended since the refusal, so a waiter must ask again before it reports an error.
 * That attempt may still be unanswered or unwritten. */
static bool skipped_last_attempt(const struct sim *sim, const struct task *task)
{
    const struct process *process = task->process;
    arl_ns written_at = process->barrier.attempts[task->key].written_at;
    arl_ns earliest_deadline = task->asked_at + task->options.wait_timeout / 100 * CLOCK_SLOW_PERCENT;
    bool attempt_may_be_pending = process->silence.unanswered != 0 || alarm_is_set(&process->flush);
    return task->options.limit == ARL_LIMIT_TIMEOUT && !attempt_may_be_pending &&
           judge_is_undisturbed(sim, process, written_at) && written_at < earliest_deadline - RECENT_REFUSAL;
}

void judge_barrier_event(struct sim *sim, const struct task *task, const struct arl_event *event)
{
    const struct key_attempt *attempt = &task->process->barrier.attempts[task->key];
    if (!plan_protects(&sim->plan) || task->stage != STAGE_WAITING || attempt->refusal != REFUSAL_UNCONFIRMED)
        return;
    bool may_ask = task->options.limit != ARL_LIMIT_RETRIES || task->options.attempts > 0;
    if (event->cause == ARL_GAVE_UP && may_ask)
        sim_violation(sim, JUDGE_BELIEF,
                      "p%d.%d: k%d is reported as busy during a grace period or without replicas",
                      task->process->index, task->index, task->key);
    if (event->cause != ARL_SERVER_ERROR || !attempt->refused)
        return;
    sim->seen[SEEN_UNCONFIRMED] = true;
    if (skipped_last_attempt(sim, task))
        sim_violation(sim, JUDGE_LIVENESS, "p%d.%d: gets an error for an old refusal, without a last attempt",
                      task->process->index, task->index);
}
