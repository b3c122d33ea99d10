#include "check.h"

#ifndef NDEBUG

#include <assert.h>

#include "waitq.h"

struct count {
    size_t waiting, held, retired;
};

static void check_waiters(const struct arl_waitq *queue, struct count *count)
{
    uint32_t waiting = 0, last_attempts = 0;
    ARL_EACH (const struct arl_handle, handle, &queue->waiters) {
        assert(handle->state == ARL_WAITING && handle->queue == queue);
        last_attempts += handle->last_attempt;
        waiting++;
    }
    assert(waiting == queue->waiting && last_attempts == queue->last_attempts);
    count->waiting += waiting;
}

static void check_holder(const struct arl_waitq *queue)
{
    const struct arl_handle *holder = queue->holder;
    assert(holder->state == ARL_GRANTED || holder->state == ARL_HELD);
    assert(holder->queue == queue && arl_link_alone(&holder->link));
    assert(queue->token != NULL && queue->token->state == ARL_TOKEN_HELD);
    assert(queue->lease.ttl == holder->ttl); /* a renewal requests the holder's TTL */
}

static void check_retired(const struct arl_engine *engine, const struct arl_waitq *queue, struct count *count)
{
    ARL_EACH (const struct arl_token, token, &queue->retired) {
        assert(token->state == ARL_TOKEN_RETIRED && token->queue == queue);
        assert(token->main.state != ARL_TO_WRITE); /* a retired token is only released (rule 3) */
        assert(token->retired.releaser == NULL || (token->retired.releaser->state == ARL_RELEASING &&
                                                   token->retired.releaser->releasing == token));
        assert(engine->connected || (token->release.state == ARL_IDLE && token->next_at != ARL_NEVER));
        count->retired++;
    }
}

static void check_queue(const struct arl_engine *engine, const struct arl_waitq *queue, struct count *count)
{
    const struct arl_token *token = queue->token;
    assert(!arl_waitq_is_idle(queue));
    check_waiters(queue, count);
    if (queue->holder != NULL)
        check_holder(queue);
    else
        assert(token == NULL || (arl_token_serves_waiters(token) && !arl_link_alone(&queue->waiters)));
    assert(token == NULL || (token->queue == queue && token->release.state == ARL_IDLE));
    assert(token == NULL || engine->connected || token->state == ARL_TOKEN_HELD);
    check_retired(engine, queue, count);
    count->held += queue->holder != NULL;
}

static void check_submissions(const struct arl_engine *engine)
{
    ARL_EACH (const struct arl_submission, submission, &engine->submissions) {
        const struct arl_request *request = &submission->request;
        assert(submission->cause == 0 && request->script < ARL_SCRIPTS && !request->redirected);
        assert((request->state != ARL_IDLE) == engine->connected); /* else it would never be written */
    }
    assert(arl_link_alone(&engine->ended_submissions)); /* events come before ARL_TICK */
}

void arl_check(const struct arl_engine *engine)
{
    struct count count = {0};
    uint32_t queues = 0;
    ARL_EACH (const struct arl_waitq, queue, &engine->queues) {
        check_queue(engine, queue, &count);
        queues++;
    }
    assert(queues == engine->table.count);
    assert(count.waiting == engine->status.waiting && count.held == engine->status.held);
    assert(count.retired == engine->retired);
    check_submissions(engine);
    assert(engine->connected || arl_outbox_first(&engine->outbox, false, ARL_NEVER) == NULL);
    for (int i = 0; i < ARL_CLASSES; i++)
        assert(engine->outbox.may_have_unwritten || arl_link_alone(&engine->outbox.to_write[i]));
    uint32_t in_flight = 0;
    ARL_EACH (const struct arl_request, request, &engine->outbox.unanswered)
        in_flight += request->weight;
    assert(in_flight == engine->outbox.window.in_flight);
    assert(engine->connected || !arl_engine_awaits_reply(engine));
}

#endif
