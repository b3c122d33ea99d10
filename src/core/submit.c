#include "submit.h"

#include "mem.h"

int arl_submit(struct arl_engine *engine, const struct arl_script *script, void *owner, arl_ns now)
{
    struct arl_submission *submission = arl_mem_new(&engine->settings, sizeof(*submission) + script->length);
    if (submission == NULL)
        return ARL_ENOMEM;
    submission->script = *script;
    submission->script.body = memcpy(submission + 1, script->body, script->length);
    submission->owner = owner;
    submission->since = now;
    submission->request.script = script->number;
    arl_link_init(&submission->request.link);
    arl_list_push(&engine->submissions, &submission->link);
    if (engine->connected)
        arl_outbox_add(&engine->outbox, &submission->request, ARL_SCRIPT, now);
    return 0;
}

static void end(struct arl_engine *engine, struct arl_submission *submission, enum arl_cause cause)
{
    submission->cause = (uint8_t)cause;
    arl_link_remove(&submission->request.link);
    arl_link_remove(&submission->link);
    arl_list_push(&engine->ended_submissions, &submission->link);
}

void arl_submission_sent(struct arl_engine *engine, struct arl_request *request, arl_ns now,
                         struct arl_command *out)
{
    const struct arl_submission *submission = ARL_OF(request, struct arl_submission, request);
    arl_outbox_sent(&engine->outbox, request, submission->script.length, now);
    *out = (struct arl_command){.verb = ARL_SCRIPT,
                                .request = request->number,
                                .with_text = request->with_text,
                                .key = "",
                                .script = &submission->script,
                                .sent_at = now};
}

void arl_submission_on_reply(struct arl_engine *engine, struct arl_request *request, enum arl_outcome outcome,
                             arl_ns now)
{
    struct arl_submission *submission = ARL_OF(request, struct arl_submission, request);
    if (outcome == ARL_STALE_CONNECTION)
        arl_engine_reset(engine);
    if (outcome == ARL_NO_SCRIPT)
        arl_outbox_unknown_script(&engine->outbox, request);
    bool ends_outage = engine->status.waiting == 0; /* as for a release in arl_reply */
    if (outcome == ARL_EXECUTED && ends_outage)
        engine->unavailable = false;
    if (outcome == ARL_NO_SCRIPT) /* ahead of the scripts that are not written yet */
        arl_outbox_add_as(&engine->outbox, request, ARL_SCRIPT, ARL_CLASS_EXTENSION, now);
    else if (outcome == ARL_EXECUTED)
        end(engine, submission, ARL_DONE);
    else
        end(engine, submission, outcome == ARL_WRONG_NODE ? ARL_MOVED : ARL_SERVER_ERROR);
}

void arl_submissions_on_disconnect(struct arl_engine *engine)
{
    ARL_EACH (struct arl_submission, submission, &engine->submissions) {
        if (submission->request.state == ARL_UNANSWERED)
            end(engine, submission, engine->timed_out ? ARL_REPLY_TIMEOUT : ARL_DISCONNECTED);
    }
}

void arl_submissions_resume(struct arl_engine *engine, arl_ns now)
{
    ARL_EACH (struct arl_submission, submission, &engine->submissions)
        arl_outbox_add(&engine->outbox, &submission->request, ARL_SCRIPT, now);
}

void arl_submissions_fail(struct arl_engine *engine, const struct arl_failure *failure)
{
    ARL_EACH (struct arl_submission, submission, &engine->submissions) {
        if (arl_failure_affects(failure, submission->since) && submission->request.state != ARL_UNANSWERED)
            end(engine, submission, failure->cause);
    }
}

bool arl_submissions_next_event(struct arl_engine *engine, struct arl_event *out)
{
    struct arl_link *link = arl_list_pop(&engine->ended_submissions);
    if (link == NULL)
        return false;
    struct arl_submission *submission = ARL_OF(link, struct arl_submission, link);
    *out = (struct arl_event){
        .kind = ARL_EVENT_SCRIPT, .owner = submission->owner, .cause = (enum arl_cause)submission->cause};
    arl_mem_free(&engine->settings, submission);
    return true;
}

void arl_submissions_free(struct arl_engine *engine)
{
    ARL_EACH (struct arl_submission, submission, &engine->submissions)
        end(engine, submission, ARL_CLOSED);
    ARL_EACH (struct arl_submission, submission, &engine->ended_submissions)
        arl_mem_free(&engine->settings, submission);
}
