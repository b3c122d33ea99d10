/* The engine, against an owner and a server that do whatever the contract allows: every outcome to every
 * verb, in any order, memory that runs out. What must hold is what check.c asserts, and that nothing goes on
 * for ever or leaks. The simulator has servers that make sense. */
#include "core/data.h"
#include "fuzz.h"

#include <string.h>

#define HANDLES 6
#define KEYS 3
#define COMMANDS 64
#define SCRIPTS 8 /* at a time */

enum script_stage { SCRIPT_FREE, SCRIPT_TO_WRITE, SCRIPT_WRITTEN };

struct owner {
    enum script_stage scripts[SCRIPTS]; /* a script's body begins with its index here */
    struct arl_engine *engine;
    arl_ns now;
    struct arl_handle *handles[HANDLES];
    struct arl_command last; /* that the standby took; its key and token are copied */
    uint8_t token[ARL_TOKEN_SIZE];
    bool renewed[HANDLES];            /* each handle's owner points to its entry */
    bool cannot_renew;                /* arl_refuse_renewed applies to this connection */
    struct arl_command rescued[KEYS]; /* the rescue thread's unanswered renewals */
    uint8_t rescued_tokens[KEYS][ARL_TOKEN_SIZE];
    size_t rescued_count;
    uint32_t unanswered[COMMANDS];
    enum arl_verb verbs[COMMANDS];
    size_t count;
    uint32_t renewal_by_digest; /* the latest command, if it is a RENEW without the script's text; else 0 */
    bool renewal_needs_text;    /* that command has got NOSCRIPT */
    uint8_t drawn;
    bool in_order; /* a protected engine requires that of its replies */
    struct fuzz_memory memory;
};

static int draw(void *ctx, uint8_t bytes[ARL_TOKEN_SIZE])
{
    struct owner *owner = (struct owner *)((char *)ctx - offsetof(struct owner, memory));
    memset(bytes, ++owner->drawn, ARL_TOKEN_SIZE);
    return 0;
}

static void end_script(const struct arl_event *event)
{
    enum script_stage *stage = event->owner;
    FUZZ_CHECK(*stage != SCRIPT_FREE);
    FUZZ_CHECK(event->cause == ARL_UNREACHABLE || *stage == SCRIPT_WRITTEN);
    *stage = SCRIPT_FREE;
}

static void disconnect(struct owner *owner)
{
    arl_disconnected(owner->engine, owner->now);
    owner->count = 0;
    owner->cannot_renew = false;
}

static void drain(struct owner *owner, bool may_write)
{
    struct arl_output out;
    enum arl_output_kind kind;
    for (int i = 0; (kind = arl_next(owner->engine, may_write, owner->now, &out)) != ARL_TICK; i++) {
        FUZZ_CHECK(i < 1000);
        if (kind == ARL_EVENT && out.event.kind == ARL_EVENT_RESET) {
            disconnect(owner);
        }
        if (kind == ARL_EVENT && out.event.kind == ARL_EVENT_SCRIPT)
            end_script(&out.event);
        if (kind == ARL_EVENT && out.event.kind == ARL_EVENT_GRANTED && owner->cannot_renew)
            FUZZ_CHECK(!*(const bool *)out.event.owner);
        if (kind != ARL_COMMAND)
            continue;
        const bool is_renewal = out.command.verb == ARL_RENEW;
        FUZZ_CHECK(out.command.request != 0 &&
                   (!is_renewal || !owner->renewal_needs_text || out.command.with_text));
        owner->renewal_needs_text &= !is_renewal;
        owner->renewal_by_digest = is_renewal && !out.command.with_text ? out.command.request : 0;
        if (out.command.verb == ARL_SCRIPT) {
            enum script_stage *stage = &owner->scripts[(int)out.command.script->body[0]];
            FUZZ_CHECK(*stage != SCRIPT_FREE);
            *stage = SCRIPT_WRITTEN;
        } else if (!arl_is_barrier(out.command.verb)) {
            memcpy(owner->token, out.command.token, ARL_TOKEN_SIZE);
        }
        if (owner->count < COMMANDS) {
            owner->verbs[owner->count] = out.command.verb;
            owner->unanswered[owner->count++] = out.command.request;
        }
    }
}

static void acquire(struct owner *owner, struct fuzz_input *input, struct arl_handle **handle)
{
    static const arl_ns ttls[] = {1, ARL_MS, 300 * ARL_MS, 10 * ARL_SECOND, 3600 * ARL_SECOND, ARL_NEVER / 4};
    unsigned flags = fuzz_byte(input);
    const struct arl_acquire_options want = {.key = &"key"[flags % 3],
                                             .key_length = 1,
                                             .ttl = ttls[fuzz_below(input, 6)],
                                             .renewed = flags & 4,
                                             .yield_to_pollers = flags & 8,
                                             .limit = (enum arl_limit)(flags >> 4 & 3),
                                             .wait_timeout = 1 + fuzz_byte(input) * 10 * ARL_MS,
                                             .attempts = (int64_t)fuzz_byte(input) - 2,
                                             .max_sleep = ARL_MS,
                                             .stall_limit = ttls[fuzz_below(input, 6)]};
    bool *renewed = &owner->renewed[handle - owner->handles];
    *renewed = want.renewed;
    if (arl_acquire(owner->engine, &want, renewed, owner->now, handle) != 0)
        *handle = NULL;
}

static void submit(struct owner *owner, struct fuzz_input *input)
{
    static char body[1 + 255 * 128];
    unsigned lot = fuzz_byte(input);
    enum script_stage *stage = &owner->scripts[lot % SCRIPTS];
    const struct arl_script script = {
        .number = (uint8_t)(lot / SCRIPTS % ARL_SCRIPTS), .body = body, .length = 1 + fuzz_byte(input) * 128};
    body[0] = (char)(lot % SCRIPTS);
    if (*stage == SCRIPT_FREE && arl_submit(owner->engine, &script, stage, owner->now) == 0)
        *stage = SCRIPT_TO_WRITE;
}

static void set_limit(struct fuzz_input *input, struct arl_handle *handle)
{
    unsigned lot = fuzz_byte(input);
    if (handle != NULL)
        arl_set_limit(handle, (enum arl_limit)(lot % 4), 1 + lot / 4 * 100 * ARL_MS);
}

static void tick(struct owner *owner, arl_ns passed, bool late)
{
    owner->now += passed;
    if (passed > ARL_SECOND && owner->count == 0) /* as if the connection had been busy for weeks */
        owner->engine->outbox.number += UINT32_C(5) << 29;
    arl_tick_late(owner->engine, late ? owner->now - passed : owner->now, owner->now);
}

static void extend(struct owner *owner, struct arl_handle *handle, unsigned seconds)
{
    if (seconds % 2 == 0)
        (void)arl_extend_by(owner->engine, handle, seconds * ARL_SECOND, owner->now);
    else
        (void)arl_extend(owner->engine, handle, seconds * ARL_SECOND, owner->now);
}

static void use(struct owner *owner, struct fuzz_input *input, struct arl_handle **handle)
{
    switch (*handle == NULL ? 7 : fuzz_below(input, 7)) {
    case 0:
        (void)arl_confirm(owner->engine, *handle, owner->now);
        break;
    case 1:
        (void)arl_remaining(owner->engine, *handle, owner->now);
        break;
    case 2:
        (void)arl_release(owner->engine, *handle, owner->now);
        break;
    case 3:
        extend(owner, *handle, fuzz_byte(input));
        break;
    case 4:
        (owner->now % 2 == 0 ? arl_drop : arl_withdraw)(owner->engine, *handle, owner->now);
        *handle = NULL;
        break;
    case 5:
        FUZZ_CHECK((arl_token(*handle) != NULL) ==
                   (arl_state(*handle) == ARL_GRANTED || arl_state(*handle) == ARL_HELD));
        break;
    case 6:
        arl_abandon(owner->engine, *handle, owner->now);
        *handle = NULL;
        break;
    case 7:
        acquire(owner, input, handle);
        break;
    }
}

static void answer(struct owner *owner, struct fuzz_input *input)
{
    static const int64_t values[ARL_VERBS][4] = {{0, 1, 0, 1},
                                                 {-1, 0, 1, 1},
                                                 {-1, 0, 1, 1},
                                                 {-2, -1, 0, 50},
                                                 {-2, -1, 0, 50},
                                                 {-3, 0, 1, 2},
                                                 {-1, 1, 5000, INT64_MAX},
                                                 {0, 1, 1, INT64_MAX},
                                                 {-1, 500, 60000, INT64_MAX}};
    if (owner->count == 0)
        return;
    size_t place = fuzz_byte(input) % (owner->in_order ? 1 : owner->count);
    unsigned lot = fuzz_byte(input);
    enum arl_outcome outcome = lot < 180 ? ARL_EXECUTED : (enum arl_outcome)(lot % 8);
    owner->renewal_needs_text |=
        outcome == ARL_NO_SCRIPT && owner->unanswered[place] == owner->renewal_by_digest;
    FUZZ_CHECK(arl_reply(owner->engine, owner->unanswered[place], outcome,
                         values[owner->verbs[place]][lot % 4], owner->now) == 0);
    owner->count--;
    memmove(&owner->unanswered[place], &owner->unanswered[place + 1],
            (owner->count - place) * sizeof(*owner->unanswered));
    memmove(&owner->verbs[place], &owner->verbs[place + 1], (owner->count - place) * sizeof(*owner->verbs));
}

static void stand_by(struct owner *owner, struct fuzz_input *input)
{
    static uint8_t token[ARL_TOKEN_SIZE];
    struct arl_command command;
    if (arl_overdue(owner->engine, owner->now, &command) <= owner->now) {
        memcpy(token, command.token, ARL_TOKEN_SIZE);
        owner->last = command;
        owner->last.key = strchr("key", command.key[0]);
        owner->last.token = token;
    } else if (owner->last.key != NULL) {
        arl_renewed(owner->engine, &owner->last, (enum arl_outcome)fuzz_below(input, 8),
                    1 - (int)fuzz_below(input, 3), &(struct arl_barrier_replies){owner->drawn % 2, 500},
                    owner->now);
    }
}

static void keep_renewal(void *ctx, const struct arl_command *command, void *holder)
{
    struct owner *owner = ctx;
    const size_t i = owner->rescued_count++;
    FUZZ_CHECK(i < KEYS && command->verb == (*(const bool *)holder ? ARL_RENEW : ARL_CHECK));
    owner->rescued[i] = *command;
    owner->rescued[i].key = strchr("key", command->key[0]);
    owner->rescued[i].token = memcpy(owner->rescued_tokens[i], command->token, ARL_TOKEN_SIZE);
}

/* Lets time pass without a tick. Then looks up the address, delivers a reply of the rescue thread, or begins an
 * attempt. */
static void rescue(struct owner *owner, unsigned lot)
{
    owner->now += lot / 4 * (lot % 2 ? 150 : 5) * ARL_MS;
    if (lot % 16 == 15) { /* the answer is to this lookup, or to the one before it */
        const uint64_t lookup = arl_lookup_began(owner->engine, lot & 16, owner->now);
        arl_lookup_answered(owner->engine, lookup - (lot & 32 ? 1 : 0), lot & 64, owner->now);
    } else if (owner->rescued_count > 0) {
        const struct arl_command *command = &owner->rescued[--owner->rescued_count];
        (void)arl_renewed(owner->engine, command, ARL_EXECUTED, command->verb == ARL_CHECK ? 5000 : 1,
                          &(struct arl_barrier_replies){1, lot & 2 ? 60000 : -1}, owner->now);
    } else if (arl_claim_rescue(owner->engine, owner->now) <= owner->now) {
        arl_rescue(owner->engine, owner->now, keep_renewal, owner);
        FUZZ_CHECK(owner->rescued_count > 0);
        FUZZ_CHECK(arl_claim_rescue(owner->engine, owner->now) > owner->now);
    }
}

static void reconnect(struct owner *owner, uint64_t channel, bool cannot_renew)
{
    if (cannot_renew) {
        disconnect(owner);
        drain(owner, false);
        arl_refuse_renewed(owner->engine, owner->now);
    }
    arl_connected(owner->engine, channel, owner->now);
    owner->cannot_renew = cannot_renew;
    owner->count = 0;
}

static void step(struct owner *owner, struct fuzz_input *input)
{
    unsigned lot = fuzz_byte(input);
    switch (lot % 16) {
    case 0:
        reconnect(owner, lot / 16 % 2, lot >= 224);
        break;
    case 1:
        if (lot >= 128) {
            submit(owner, input);
            break;
        }
        disconnect(owner);
        break;
    case 2:
        arl_unreachable(owner->engine, lot > 200, owner->now, owner->now);
        break;
    case 3:
        arl_push(owner->engine, &"key"[lot / 16 % 3], 1, lot < 200 ? owner->token : NULL, owner->now);
        break;
    case 4:
        if (lot >= 160)
            set_limit(input, owner->handles[lot / 16 % HANDLES]);
        else if (lot >= 96)
            rescue(owner, fuzz_byte(input));
        else
            stand_by(owner, input);
        break;
    case 5:
        if (lot > 240)
            arl_close(owner->engine, owner->now);
        else if (lot > 220)
            arl_abandon_all(owner->engine, owner->now);
        owner->memory.fail = lot / 64;
        owner->memory.fine = lot / 16 % 4;
        break;
    case 6:
    case 7:
        tick(owner, (arl_ns)fuzz_byte(input) * (lot > 128 ? ARL_SECOND / 10 : ARL_MS), lot / 16 % 4 == 3);
        break;
    case 8:
    case 9:
    case 10:
    case 11:
        answer(owner, input);
        break;
    default:
        use(owner, input, &owner->handles[lot / 16 % HANDLES]);
    }
    drain(owner, lot % 5 != 0);
    FUZZ_CHECK(arl_silent_for(owner->engine, owner->now) >= 0);
}

/* After a disconnect and a failed dial, each script has had its event. */
static void end_all_scripts(struct owner *owner)
{
    disconnect(owner);
    arl_unreachable(owner->engine, false, owner->now, owner->now);
    drain(owner, true);
    for (int i = 0; i < SCRIPTS; i++)
        FUZZ_CHECK(owner->scripts[i] == SCRIPT_FREE);
}

static void run(const uint8_t *data, size_t size, bool protect)
{
    struct fuzz_input input = {data, data + size};
    struct owner owner = {.now = ARL_SECOND, .in_order = protect};
    const struct arl_settings settings = {.alloc = fuzz_alloc,
                                          .release = fuzz_release,
                                          .random_bytes = draw,
                                          .ctx = &owner.memory,
                                          .seed = fuzz_byte(&input),
                                          .reply_timeout = ARL_SECOND,
                                          .repeats = fuzz_below(&input, 4) == 0};
    owner.engine = arl_new(&settings);
    FUZZ_CHECK(owner.engine != NULL);
    owner.engine->outbox.number =
        (settings.seed & 8 ? INT32_MAX : UINT32_MAX) - (uint32_t)(settings.seed / 16);
    if (protect)
        arl_protect(owner.engine, (uint32_t)(settings.seed % 2), 2 * ARL_SECOND);
    while (fuzz_more(&input))
        step(&owner, &input);
    if (settings.seed % 4 < 2) /* else arl_del must free the scripts */
        end_all_scripts(&owner);
    owner.memory.fail = 0;
    for (int i = 0; i < HANDLES; i++) {
        if (owner.handles[i] != NULL)
            arl_drop(owner.engine, owner.handles[i], owner.now);
    }
    arl_del(owner.engine);
    FUZZ_CHECK(owner.memory.out == 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    run(data, size, false);
    run(data, size, true);
    return 0;
}
