#include "world.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static void *take(void *ctx, size_t size)
{
    struct world *world = ctx;
    if (world->fail_after == 0)
        return NULL;
    world->fail_after -= world->fail_after > 0;
    world->blocks++;
    return malloc(size);
}

static void give(void *ctx, void *memory)
{
    ((struct world *)ctx)->blocks--;
    free(memory);
}

static int draw(void *ctx, uint8_t bytes[ARL_TOKEN_SIZE])
{
    struct world *world = ctx;
    memset(bytes, 0, ARL_TOKEN_SIZE);
    bytes[0] = (uint8_t)++world->tokens;
    return world->no_entropy ? -1 : 0;
}

void world_open(struct world *world, uint64_t listener)
{
    const struct arl_settings settings = {.alloc = take,
                                          .release = give,
                                          .random_bytes = draw,
                                          .ctx = world,
                                          .seed = 1,
                                          .reply_timeout = 5 * ARL_SECOND};
    *world = (struct world){.now = ARL_SECOND, .fail_after = -1};
    world->engine = arl_new(&settings);
    assert_non_null(world->engine);
    arl_connected(world->engine, listener, world->now);
}

void world_drop(struct world *world, struct arl_handle *handle)
{
    for (size_t i = 0; i < sizeof(world->handles) / sizeof(*world->handles); i++) {
        if (world->handles[i] == handle)
            world->handles[i] = NULL;
    }
    arl_drop(world->engine, handle, world->now);
}

void world_close(struct world *world)
{
    for (size_t i = 0; i < sizeof(world->handles) / sizeof(*world->handles); i++) {
        if (world->handles[i] != NULL && arl_state(world->handles[i]) == ARL_ENDED)
            world_drop(world, world->handles[i]);
    }
    arl_del(world->engine);
    assert_int_equal(world->blocks, 0);
}

struct arl_acquire_options world_want(void)
{
    return (struct arl_acquire_options){.key = "k",
                                        .key_length = 1,
                                        .ttl = 10 * ARL_SECOND,
                                        .renewed = true,
                                        .limit = ARL_LIMIT_NONE,
                                        .attempts = 3,
                                        .min_sleep = 100 * ARL_MS,
                                        .max_sleep = 100 * ARL_MS,
                                        .stall_limit = 60 * ARL_SECOND};
}

/* ---- the trace ---- */

static void note(struct world *world, const char *format, ...)
{
    va_list arguments;
    size_t room = sizeof(world->trace) - world->length;
    int length = snprintf(world->trace + world->length, room, "%s%lld ", world->length > 0 ? "; " : "",
                          (long long)((world->now - ARL_SECOND) / ARL_MS));
    world->length += (size_t)length;
    va_start(arguments, format);
    length = vsnprintf(world->trace + world->length, room - (size_t)length, format, arguments);
    va_end(arguments);
    world->length += (size_t)length;
    assert_true(world->length < sizeof(world->trace));
}

static void note_command(struct world *world, const struct arl_command *command)
{
    static const char *const verbs[] = {"TRY",   "RENEW", "RELEASE", "JOIN", "STAY",
                                        "LEAVE", "CHECK", "WAIT",    "TERM"};
    if (arl_is_barrier(command->verb)) {
        note(world, "%s %u%s", verbs[command->verb], (unsigned)command->replicas,
             command->with_text ? " whole" : "");
        return;
    }
    if (command->verb == ARL_SCRIPT) {
        note(world, "SCRIPT %d %.1s%s", command->script->number, command->script->body,
             command->with_text ? " whole" : "");
        return;
    }
    memcpy(world->written[command->token[0]], command->token, ARL_TOKEN_SIZE);
    note(world, "%s t%d %lld%s", verbs[command->verb], command->token[0], (long long)(command->ttl / ARL_MS),
         command->with_text ? " whole" : "");
}

static void note_event(struct world *world, const struct arl_event *event)
{
    static const char *const causes[] = {"",
                                         "done",
                                         "gave up",
                                         "lost",
                                         "not owned",
                                         "server error",
                                         "unreachable",
                                         "reply timeout",
                                         "moved",
                                         "no memory",
                                         "closed",
                                         "deferred",
                                         "unreplicated",
                                         "disconnected",
                                         "unrenewable"};
    static const char *const reasons[] = {"", " expired", " limit", " refused", " deleted", " taken"};
    const char *owner = event->owner;
    if (event->kind == ARL_EVENT_GRANTED)
        note(world, "%s granted", owner);
    else if (event->kind == ARL_EVENT_ENDED || event->kind == ARL_EVENT_SCRIPT)
        note(world, "%s %s%s", owner, causes[event->cause], reasons[event->reason]);
    else if (event->kind == ARL_EVENT_EXTENDED)
        note(world, "%s extended %s", owner, causes[event->cause]);
    else
        note(world, event->kind == ARL_EVENT_RESET ? "reset" : "slow");
}

void world_drain(struct world *world)
{
    struct arl_output out;
    enum arl_output_kind kind;
    while ((kind = arl_next(world->engine, true, world->now, &out)) != ARL_TICK) {
        if (kind == ARL_COMMAND)
            note_command(world, &out.command);
        else
            note_event(world, &out.event);
    }
}

void world_expect(struct world *world, const char *expected)
{
    world_drain(world);
    world->trace[world->length] = '\0';
    world->length = 0;
    assert_string_equal(world->trace, expected);
}

/* ---- inputs ---- */

struct arl_handle *world_acquire(struct world *world, const struct arl_acquire_options *want,
                                 const char *owner)
{
    struct arl_handle *handle = NULL;
    size_t i = 0;
    assert_int_equal(arl_acquire(world->engine, want, (void *)(uintptr_t)owner, world->now, &handle), 0);
    while (world->handles[i] != NULL)
        i++;
    world->handles[i] = handle;
    return handle;
}

static void answer(struct world *world, enum arl_outcome outcome, int64_t value)
{
    uint32_t request;
    world_drain(world);
    assert_int_not_equal(arl_awaited(world->engine, 0, &request), ARL_VERBS);
    assert_int_equal(arl_reply(world->engine, request, outcome, value, world->now), 0);
}

void world_answer(struct world *world, int64_t value)
{
    answer(world, ARL_EXECUTED, value);
}

void world_error(struct world *world, enum arl_outcome outcome)
{
    answer(world, outcome, 0);
}

struct arl_handle *world_hold(struct world *world, const struct arl_acquire_options *want, const char *owner)
{
    struct arl_handle *handle = world_acquire(world, want, owner);
    world_answer(world, 1);
    assert_true(arl_confirm(world->engine, handle, world->now));
    world_drain(world);
    world->length = 0;
    return handle;
}

void world_push(struct world *world, int number)
{
    world_drain(world);
    arl_push(world->engine, "k", 1, number != 0 ? world->written[(uint8_t)number] : NULL, world->now);
}

void world_run(struct world *world, int ms)
{
    const arl_ns until = world->now + ms * ARL_MS;
    struct arl_output out;
    for (;;) {
        world_drain(world);
        (void)arl_next(world->engine, true, world->now, &out);
        if (out.tick_at > until)
            break;
        world->now = arl_ns_max(world->now, out.tick_at);
        arl_tick(world->engine, world->now);
    }
    world->now = until;
}
