#include "barrier.h"

#include "commands.h"

#define MAX_TERM_MS (ARL_NEVER / 2 / ARL_MS) /* so that the arithmetic cannot overflow */
#define SERVER_MS (ARL_MS / 100 * 99)        /* minimum length of the server's millisecond */

void arl_protect(struct arl_engine *engine, uint32_t replicas, arl_ns grace)
{
    engine->barrier = (struct arl_barrier){.enabled = true, .grace = grace, .replicas = replicas};
    arl_link_init(&engine->barrier.wait.link);
    arl_link_init(&engine->barrier.term.link);
}

const struct arl_verdict *arl_verdict(const struct arl_engine *engine)
{
    return &engine->barrier.verdict;
}

arl_ns arl_replica_timeout(const struct arl_engine *engine)
{
    return arl_engine_replica_timeout(engine);
}

/* ---- writing ---- */

struct arl_request *arl_barrier_next(struct arl_engine *engine, struct arl_request *next)
{
    struct arl_barrier *barrier = &engine->barrier;
    switch (barrier->stage) {
    case ARL_BARRIER_NEEDED:
        if (next != NULL) /* the batch continues */
            return next;
        return barrier->replicas > 0 ? &barrier->wait : &barrier->term;
    case ARL_BARRIER_TERM_DUE:
        return &barrier->term;
    case ARL_BARRIER_SENT:
        /* The next batch waits, or WAITs that time out would pile up. A closed engine starts no batch. A
         * release needs no barrier, and its process may be about to stop (rule 6). */
        return engine->closed || (next != NULL && next->class == ARL_CLASS_RELEASE) ? next : NULL;
    default:
        return next;
    }
}

void arl_barrier_sent(struct arl_engine *engine, struct arl_request *request, arl_ns now,
                      struct arl_command *out)
{
    struct arl_barrier *barrier = &engine->barrier;
    if (request == &barrier->wait || request == &barrier->term) {
        enum arl_verb verb = request == &barrier->wait ? ARL_WAIT : ARL_TERM;
        barrier->stage = verb == ARL_WAIT ? ARL_BARRIER_TERM_DUE : ARL_BARRIER_SENT;
        arl_outbox_add(&engine->outbox, request, verb, now);
        arl_outbox_sent(&engine->outbox, request, 0, now);
        *out = (struct arl_command){.verb = verb,
                                    .request = request->number,
                                    .with_text = request->with_text,
                                    .key = "",
                                    .ttl = arl_engine_replica_timeout(engine),
                                    .sent_at = now};
    } else {
        if (!arl_verb_is_release(request->verb))
            barrier->stage = ARL_BARRIER_NEEDED;
        arl_command_sent(engine, request, now, out);
    }
    out->replicas = barrier->replicas;
}

/* ---- replies ---- */

/* Returns whether the reply says that K is ours. */
static bool is_positive(enum arl_verb verb, int64_t value)
{
    return arl_verb_queues(verb) ? value == ARL_QUEUE_OURS : value >= ARL_KEY_OURS;
}

bool arl_barrier_intercept(struct arl_engine *engine, struct arl_request *request, int64_t value, arl_ns now)
{
    if (arl_verb_is_release(request->verb))
        return false;
    struct arl_token *token = ARL_OF(request, struct arl_token, main);
    bool positive = is_positive((enum arl_verb)request->verb, value);
    bool may_mean_busy = !positive && arl_token_serves_waiters(token) && !request->redirected;
    if (!positive && !may_mean_busy)
        return false;
    if (request->redirected) { /* rule P5: the barrier does not cover another server */
        const struct arl_verdict verdict = {.rejection = ARL_REDIRECTED, .request = request->number};
        arl_command_rejected(engine, token, &verdict, now);
    } else {
        token->deferred_reply = value;
        arl_outbox_defer(&engine->outbox, request);
    }
    return true;
}

/* A server reports a term only while it is the primary and enough of its replicas respond. */
static bool reports_term(const struct arl_barrier_replies *replies)
{
    return replies->term_ms > ARL_TERM_NONE;
}

arl_ns arl_barrier_valid_from(const struct arl_engine *engine, const struct arl_barrier_replies *replies,
                              arl_ns now)
{
    /* Rule P1: a reply counts only if enough replicas have acknowledged it, and only within a term. */
    bool replicated = replies->acknowledged >= engine->barrier.replicas;
    if (!replicated || !reports_term(replies))
        return ARL_NEVER;
    return now - arl_ns_min(replies->term_ms, MAX_TERM_MS) * SERVER_MS;
}

/* Returns whether the token's positive reply counts. `valid_from` (ns) is the start of the server's term, or
 * ARL_NEVER if the barrier confirms nothing. */
static bool reply_counts(const struct arl_engine *engine, const struct arl_token *token, arl_ns valid_from)
{
    arl_ns sent_at = token->main.sent_at;
    if (token->state == ARL_TOKEN_RETIRED) /* nothing depends on it */
        return true;
    /* Rule P1: a renewal must have been written within the term, and while its lease was valid. After a gap in
     * the lease, stale data could show the token although another holder came between. */
    bool is_renewal = token->state == ARL_TOKEN_HELD;
    if (is_renewal)
        return sent_at >= valid_from && sent_at < token->queue->lease.valid_until;
    /* Rule P2: a command that begins a hold must have been written after the grace period. */
    arl_ns grace_ends_at = arl_ns_add(valid_from, engine->barrier.grace);
    return sent_at >= grace_ends_at;
}

static bool is_permanent(enum arl_outcome outcome)
{
    return outcome == ARL_PERMANENT_ERROR || outcome == ARL_OUTCOME_UNKNOWN;
}

/* Returns the verdict for this batch's rejected replies. ARL_OUTDATED means that the server grants locks
 * now. */
static struct arl_verdict explain(const struct arl_barrier *barrier, enum arl_outcome term_outcome,
                                  arl_ns valid_from, arl_ns now)
{
    struct arl_verdict verdict = {.request = barrier->term.number};
    if (barrier->wait_outcome != ARL_EXECUTED) {
        verdict.rejection = ARL_WAIT_FAILED;
        verdict.request = barrier->wait.number;
        verdict.permanent = is_permanent(barrier->wait_outcome);
    } else if (term_outcome != ARL_EXECUTED) {
        verdict.rejection = ARL_TERM_FAILED;
        verdict.permanent = is_permanent(term_outcome);
    } else if (valid_from == ARL_NEVER) {
        verdict.rejection = ARL_TOO_FEW_REPLICAS;
    } else {
        arl_ns left = arl_ns_add(valid_from, barrier->grace) - now;
        verdict.rejection = left > 0 ? ARL_GRACE_PERIOD : ARL_OUTDATED;
        verdict.grace_left = arl_ns_max(left, 0);
    }
    return verdict;
}

/* Records whether "K is taken" proves that there is a holder. While the server grants no locks, K has the
 * first waiter's token, which looks like a holder's. */
static void confirm_taken(struct arl_barrier *barrier, struct arl_waitq *queue,
                          const struct arl_verdict *verdict)
{
    bool server_grants_locks = verdict->rejection == ARL_OUTDATED;
    queue->unconfirmed = !server_grants_locks;
    if (queue->unconfirmed) {
        queue->error = verdict->request;
        barrier->verdict = *verdict;
    }
}

/* A retry writes again, so replicas that need longer than one WAIT would never catch up. Repeating the WAIT does not
 * help, because Redis 6.2 and 7.0 then wait for all writes since. Only a batch that has written shows that they are
 * fast again. No lease could be kept with a delay above half of `grace`. */
static void adapt_replica_timeout(struct arl_engine *engine, bool replicas_respond, bool has_written)
{
    struct arl_barrier *barrier = &engine->barrier;
    arl_ns needed =
        arl_ns_min(2 * barrier->wait_took, arl_ns_min(barrier->grace / 2, ARL_MAX_REPLICA_TIMEOUT));
    arl_ns extra = needed - arl_engine_usual_replica_timeout(engine);
    barrier->extra_wait = replicas_respond ? arl_ns_max(extra, has_written ? 0 : barrier->extra_wait) : 0;
}

static void settle_batch(struct arl_engine *engine, enum arl_outcome outcome, int64_t term_ms, arl_ns now)
{
    struct arl_barrier *barrier = &engine->barrier;
    const struct arl_barrier_replies replies = {barrier->acknowledged,
                                                outcome == ARL_EXECUTED ? term_ms : ARL_TERM_NONE};
    arl_ns valid_from = arl_barrier_valid_from(engine, &replies, now);
    const struct arl_verdict verdict = explain(barrier, outcome, valid_from, now);
    bool has_written = false;
    struct arl_request *request;
    barrier->stage = ARL_BARRIER_IDLE;
    barrier->acknowledged = 0;
    while ((request = arl_outbox_take_deferred(&engine->outbox)) != NULL) {
        struct arl_token *token = ARL_OF(request, struct arl_token, main);
        bool positive = is_positive((enum arl_verb)request->verb, token->deferred_reply);
        has_written |= positive;
        if (arl_token_serves_waiters(token))
            confirm_taken(barrier, token->queue, &verdict);
        if (!positive || reply_counts(engine, token, valid_from)) {
            barrier->verdict.accepted |= positive && token->state != ARL_TOKEN_RETIRED;
            arl_command_on_reply(engine, request, ARL_EXECUTED, token->deferred_reply, now);
        } else {
            barrier->verdict = verdict;
            arl_command_rejected(engine, token, &verdict, now);
        }
    }
    adapt_replica_timeout(engine, reports_term(&replies), has_written);
}

void arl_barrier_on_reply(struct arl_engine *engine, struct arl_request *request, enum arl_outcome outcome,
                          int64_t value, arl_ns now)
{
    struct arl_barrier *barrier = &engine->barrier;
    barrier->verdict = (struct arl_verdict){0};
    if (outcome == ARL_STALE_CONNECTION || outcome == ARL_WRONG_NODE)
        arl_engine_reset(engine);
    if (request == &barrier->wait) {
        barrier->wait_outcome = outcome;
        barrier->wait_took = now - request->sent_at;
        barrier->acknowledged = outcome == ARL_EXECUTED ? value : 0;
    } else if (outcome == ARL_NO_SCRIPT) {
        arl_outbox_unknown_script(&engine->outbox, request);
        barrier->stage = ARL_BARRIER_TERM_DUE;
    } else {
        settle_batch(engine, outcome, value, now);
    }
}
