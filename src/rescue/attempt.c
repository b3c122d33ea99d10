#include "rescue/attempt.h"

#ifndef _WIN32
#include <poll.h>
#include <stdlib.h>
#include <string.h>

#include "rescue/engine_lock.h"
#include "resp/outcome.h"
#include "resp/parse.h"

/* For the connection and for each reply. It leaves a default lease the time for a second attempt. */
#define REPLY_TIMEOUT (2 * ARL_SECOND)
#define MIN_WAIT_TIMEOUT (500 * ARL_MS) /* for replicas to acknowledge the renewals */
#define TRIAL_POLL_MS 50                /* attempt_try looks at its timeout this often */
#define NO_VALUE (-2) /* in place of an error reply or a missing one; below the replies of every verb */

enum stage { CONNECTING, SETTING_UP, RENEWING, ENDED };

/* A command of the stage RENEWING. A precondition has the verb ARL_SCRIPT, and comes just before its renewal. */
struct request {
    struct request *next;
    struct arl_command command; /* points to `token` and `key` */
    int64_t reply;
    uint8_t token[ARL_TOKEN_SIZE];
    char key[];
};

struct attempt {
    const struct rescue_settings *settings;
    enum stage stage;
    enum arl_rescue_failure failure; /* the first one; "not ours" concerns only its own lease */
    struct net_connection connection;
    struct resp_reader *reader;
    struct resp_buffer output;
    size_t written;                  /* bytes of `output` */
    int setup_replies;               /* that are still missing */
    struct request *requests, **end; /* owned, in the order of `output` */
    struct request *unanswered;      /* the first of them without a reply */
    struct arl_barrier_replies barrier;
    arl_ns timeout;       /* ns */
    arl_ns progressed_at; /* ns: when the timeout last began */
};

/* ---- memory: the engine's own allocator may need the GIL (rule R2) ---- */

static void *memory_alloc(void *ctx, size_t size)
{
    (void)ctx;
    return malloc(size);
}

static void memory_release(void *ctx, void *block)
{
    (void)ctx;
    free(block);
}

static const struct resp_memory memory = {.alloc = memory_alloc, .release = memory_release};

/* ---- failures ---- */

static void note_failure(struct attempt *a, enum arl_rescue_failure failure)
{
    if (a->failure == ARL_RESCUE_NO_FAILURE)
        a->failure = failure;
}

/* Ends an attempt that cannot continue. Unless more is known, its stage says what is missing. */
static void give_up(struct attempt *a)
{
    if (a->stage != ENDED)
        note_failure(a, a->stage == CONNECTING ? ARL_RESCUE_NO_CONNECTION : ARL_RESCUE_NO_REPLY);
    a->stage = ENDED;
}

/* ---- commands; without memory, the attempt ends ---- */

static void add_bytes(struct attempt *a, struct rescue_bytes bytes)
{
    if (resp_reserve(&a->output, bytes.length) != 0) {
        give_up(a);
        return;
    }
    memcpy(a->output.data + a->output.length, bytes.data, bytes.length);
    a->output.length += bytes.length;
}

static void expect_reply(struct attempt *a, const struct arl_command *command)
{
    struct request *request = malloc(sizeof(*request) + command->key_length);

    if (request == NULL) {
        give_up(a);
        return;
    }
    *request = (struct request){.command = *command, .reply = NO_VALUE};
    if (command->token != NULL) {
        request->command.key = memcpy(request->key, command->key, command->key_length);
        request->command.token = memcpy(request->token, command->token, ARL_TOKEN_SIZE);
    }
    *a->end = request;
    a->end = &request->next;
}

static void add_command(struct attempt *a, const struct arl_command *command)
{
    if (resp_format(&a->output, command) != 0)
        give_up(a);
    expect_reply(a, command);
}

static void add_renewal(void *ctx, const struct arl_command *command, void *owner)
{
    struct attempt *a = ctx;
    const struct rescue_bytes precondition = a->settings->precondition_of(owner);

    if (precondition.length > 0) {
        add_bytes(a, precondition);
        expect_reply(a, &(struct arl_command){.verb = ARL_SCRIPT});
    }
    add_command(a, command);
}

/* A renewal counts as sent once the engine has returned it, so this comes after the setup. */
static void begin_renewing(struct attempt *a)
{
    const struct rescue_settings *settings = a->settings;

    a->stage = RENEWING;
    if (settings->trial != NULL) {
        add_command(a, settings->trial);
        a->unanswered = a->requests;
        return;
    }
    engine_lock();
    arl_rescue(settings->engine, settings->now(), add_renewal, a);
    const arl_ns wait = arl_ns_max(arl_replica_timeout(settings->engine), MIN_WAIT_TIMEOUT);
    engine_unlock();
    a->unanswered = a->requests;
    if (a->requests == NULL) { /* another thread has renewed them meanwhile */
        a->stage = ENDED;
    } else if (settings->term_key.length > 0) { /* rule P5 */
        if (settings->replicas > 0) {
            add_command(a,
                        &(struct arl_command){.verb = ARL_WAIT, .replicas = settings->replicas, .ttl = wait});
            a->timeout += wait;
        }
        add_command(
            a, &(struct arl_command){.verb = ARL_TERM, .replicas = settings->replicas, .with_text = true});
    }
}

/* ---- replies ---- */

/* A precondition has the value ARL_KEY_OURS if it is met, and otherwise ARL_KEY_TAKEN. */
static int64_t value_of(enum arl_verb verb, const struct resp_reply *reply)
{
    if (reply->error != NULL)
        return NO_VALUE;
    if (verb == ARL_SCRIPT) {
        const bool is_met =
            reply->list_length == sizeof(uint32_t) + 1 && reply->list[sizeof(uint32_t)] == '1';

        return is_met ? ARL_KEY_OURS : ARL_KEY_TAKEN;
    }
    return reply->value;
}

static void on_setup_reply(struct attempt *a, int64_t value)
{
    if (value < ARL_KEY_OURS) /* any reply but OK, because it was parsed like a reply to TRY */
        give_up(a);
    else if (--a->setup_replies == 0)
        begin_renewing(a);
}

static void on_request_reply(struct attempt *a, int64_t value)
{
    struct request *request = a->unanswered;

    request->reply = value;
    if (request->command.verb == ARL_WAIT)
        a->barrier.acknowledged = value;
    else if (request->command.verb == ARL_TERM)
        a->barrier.term_ms = value;
    a->unanswered = request->next;
    if (a->unanswered == NULL)
        a->stage = ENDED;
}

static void take_replies(struct attempt *a, arl_ns now)
{
    while (a->stage != ENDED) {
        /* AUTH and SELECT reply like TRY. */
        const enum arl_verb verb = a->stage == SETTING_UP ? ARL_TRY : a->unanswered->command.verb;
        struct resp_reply reply;
        const int item = resp_read(a->reader, verb, &reply);

        if (item == RESP_MORE)
            return;
        a->progressed_at = now;
        if (item == RESP_REPLY && reply.error != NULL)
            note_failure(a, resp_rescue_failure(reply.error, reply.error_length));
        if (item != RESP_REPLY)
            give_up(a);
        else if (a->stage == SETTING_UP)
            on_setup_reply(a, value_of(verb, &reply));
        else
            on_request_reply(a, value_of(verb, &reply));
    }
}

/* ---- I/O: each step returns the events that it waits for ---- */

static int wait_or_end(struct attempt *a, int code)
{
    if (code == NET_WANTS_READ || code == NET_WANTS_WRITE)
        return code == NET_WANTS_READ ? POLLIN : POLLOUT;
    if (code != NET_FAILED)
        note_failure(a, code == NET_OTHER_CERTIFICATE ? ARL_RESCUE_CERTIFICATE : ARL_RESCUE_HANDSHAKE);
    give_up(a);
    return 0;
}

/* The credentials enter the output only after the TLS handshake (rule R5). */
static int establish(struct attempt *a, arl_ns now)
{
    const int result = net_establish(&a->connection);

    if (result < 0)
        return wait_or_end(a, result);
    a->stage = SETTING_UP;
    a->progressed_at = now;
    if (a->setup_replies > 0)
        add_bytes(a, a->settings->setup);
    else
        begin_renewing(a);
    return POLLOUT;
}

static int read_some(struct attempt *a, arl_ns now)
{
    char input[NET_CHUNK];
    const int result = net_read(&a->connection, input);

    if (result < 0)
        return wait_or_end(a, result);
    if (resp_feed(a->reader, input, (size_t)result) != 0)
        give_up(a);
    take_replies(a, now);
    return POLLIN;
}

static int write_some(struct attempt *a)
{
    if (a->stage == ENDED || a->written == a->output.length)
        return 0;
    const int result = net_write(&a->connection, a->output.data + a->written, a->output.length - a->written);
    if (result < 0)
        return wait_or_end(a, result);
    a->written += (size_t)result;
    return a->written < a->output.length ? POLLOUT : 0;
}

/* ---- the interface ---- */

struct attempt *attempt_new(const struct rescue_settings *settings, const struct net_peer *peer)
{
    struct attempt *a = malloc(sizeof(*a));

    if (a == NULL)
        return NULL;
    *a = (struct attempt){.settings = settings,
                          .reader = resp_reader_new(&memory),
                          .output = {.memory = &memory,
                                     .label = settings->label.data,
                                     .label_length = settings->label.length,
                                     .term_key = settings->term_key.data,
                                     .term_key_length = settings->term_key.length},
                          .setup_replies = settings->setup_count,
                          .end = &a->requests,
                          .barrier = {.term_ms = NO_VALUE},
                          .timeout = REPLY_TIMEOUT};
    a->progressed_at = LOCKED(arl_ns, settings->now());
    if (net_open(&a->connection, peer) && a->reader != NULL)
        return a;
    attempt_del(a);
    return NULL;
}

void attempt_del(struct attempt *a)
{
    if (a == NULL)
        return;
    for (struct request *request = a->requests, *next; request != NULL; request = next) {
        next = request->next;
        free(request);
    }
    net_close(&a->connection);
    resp_reader_del(a->reader);
    resp_buffer_free(&a->output);
    free(a);
}

short attempt_advance(struct attempt *a)
{
    const arl_ns now = LOCKED(arl_ns, a->settings->now());
    int events = a->stage == CONNECTING ? establish(a, now) : read_some(a, now);

    events |= write_some(a);
    if (now - a->progressed_at > a->timeout)
        give_up(a);
    return (short)(a->stage == ENDED ? 0 : events);
}

bool attempt_deliver(struct attempt *a)
{
    const struct rescue_settings *settings = a->settings;
    bool has_positive = false, has_counted = false;
    int64_t precondition = ARL_KEY_OURS;

    for (const struct request *each = a->requests; each != NULL; each = each->next) {
        const int64_t reply = precondition == ARL_KEY_OURS ? each->reply : precondition;

        precondition = each->command.verb == ARL_SCRIPT ? each->reply : ARL_KEY_OURS;
        if (each->command.token == NULL || reply == NO_VALUE)
            continue;
        if (reply >= ARL_KEY_OURS) { /* rule R1: no other reply changes how long a lease lasts */
            has_positive = true;
            has_counted |= LOCKED(bool, arl_renewed(settings->engine, &each->command, ARL_EXECUTED, reply,
                                                    &a->barrier, settings->now()));
        } else {
            LOCKED_VOID(arl_rescue_refused(settings->engine, &each->command));
        }
    }
    if (has_positive && !has_counted && settings->term_key.length > 0)
        note_failure(a, ARL_RESCUE_UNCONFIRMED);
    return has_counted;
}

enum arl_rescue_failure attempt_failure(const struct attempt *a)
{
    return a->failure;
}

enum arl_rescue_failure attempt_try(const struct rescue_settings *settings, const struct net_peer *peer)
{
    struct attempt *a = attempt_new(settings, peer);
    short events;

    if (a == NULL)
        return ARL_RESCUE_NO_CONNECTION;
    while ((events = attempt_advance(a)) != 0)
        (void)poll(&(struct pollfd){.fd = attempt_socket(a), .events = events}, 1, TRIAL_POLL_MS);
    const enum arl_rescue_failure failure = a->failure;
    attempt_del(a);
    return failure;
}

int attempt_socket(const struct attempt *a)
{
    return a->connection.socket;
}
#endif
