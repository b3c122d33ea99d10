#include "overload.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "sim.h"

#define BURST 200
#define JOBS_MAX (BURST + 50)
#define IN_FLIGHT_MAX (2 * JOBS_MAX)
#define KEY_BYTES 400     /* Long keys make a large burst out of few locks. */
#define COMMAND_BYTES 100 /* This overhead applies to each key of a command. */
#define HOUR (3600 * ARL_SECOND)
#define RETRIES_PER_SECOND 5

/* A job is one task and its key. */
struct job {
    struct arl_handle *handle;
    bool keeps;        /* The job holds its lock until release_all, instead of releasing at once. */
    arl_ns expires_at; /* When its key expires on the server. */
};

struct reply {
    arl_ns at; /* When the reply arrives. */
    uint32_t request;
    struct server_answer answer;
};

struct rig {
    struct sim *sim;
    struct arl_engine *engine;
    struct job jobs[JOBS_MAX];
    struct reply replies[IN_FLIGHT_MAX]; /* This is a ring buffer, from `replied` to `sent`. */
    int sent, replied, renewals;         /* These count commands. */
    int started, ended, failed;          /* These count jobs. */
    arl_ns bandwidth;                    /* This is in bytes per second, or 0 for no limit. */
    arl_ns latency;                      /* The delay of each reply. */
    arl_ns link_free_at;                 /* When the link has transferred all commands. */
    int rate_limit;                      /* This is in commands per second, or 0 for no limit. */
    int admitted;                        /* The number of commands that have arrived in `second`. */
    arl_ns second;                       /* This is in whole seconds. */
    enum arl_outcome error;              /* The error reply to every command, or ARL_EXECUTED for none. */
    bool executes;                       /* The server executes a TRY despite that error. */
    int scripts;                         /* The number of scripts that were executed and reported. */
};

/* ---- the link and the server ---- */

static struct server_answer execute(struct job *job, const struct arl_command *command, arl_ns at)
{
    bool held = job->expires_at > at;
    if (command->token == NULL) /* TERM gets the age of an old term, and a script ignores the value. */
        return (struct server_answer){ARL_EXECUTED, HOUR / ARL_MS};
    if (command->verb == ARL_TRY || (command->verb == ARL_RENEW && held)) {
        job->expires_at = arl_ns_max(job->expires_at, at + command->ttl);
        return (struct server_answer){ARL_EXECUTED, 1};
    }
    job->expires_at = 0;
    return (struct server_answer){ARL_EXECUTED, held ? 1 : command->verb == ARL_LEAVE ? 3 : -1};
}

static bool exceeds_limit(struct rig *rig, arl_ns at)
{
    rig->admitted = rig->second == at / ARL_SECOND ? rig->admitted + 1 : 1;
    rig->second = at / ARL_SECOND;
    return rig->rate_limit > 0 && rig->admitted > rig->rate_limit;
}

static arl_ns bytes_of(const struct arl_command *command)
{
    if (command->token == NULL)
        return COMMAND_BYTES + (command->verb == ARL_SCRIPT ? (arl_ns)command->script->length : 0);
    return (command->verb == ARL_LEAVE ? 2 : 1) * (KEY_BYTES + COMMAND_BYTES);
}

static void send_command(struct rig *rig, const struct arl_command *command)
{
    arl_ns transfer = rig->bandwidth > 0 ? bytes_of(command) * ARL_SECOND / rig->bandwidth : 0;
    arl_ns at = rig->link_free_at = arl_ns_max(rig->link_free_at, rig->sim->now) + transfer;
    struct job *job = &rig->jobs[atoi(command->key)];
    struct server_answer answer = {.outcome = exceeds_limit(rig, at) ? ARL_OUTCOME_UNKNOWN : rig->error};
    if (answer.outcome == ARL_EXECUTED)
        answer = execute(job, command, at);
    else if (rig->executes && command->verb == ARL_TRY)
        (void)execute(job, command, at);
    NOTE(rig->sim, "overload: %s of job %d -> %s", judge_verb_name(command->verb), (int)(job - rig->jobs),
         judge_outcome_name(answer.outcome));
    rig->renewals += command->verb == ARL_RENEW;
    rig->replies[rig->sent++ % IN_FLIGHT_MAX] = (struct reply){at + rig->latency, command->request, answer};
}

static int keys_left(const struct rig *rig)
{
    int count = 0;
    for (int i = 0; i < rig->started; i++)
        count += rig->jobs[i].expires_at > rig->sim->now;
    return count;
}

/* ---- the process ---- */

static void take_event(struct rig *rig, const struct arl_event *event)
{
    struct job *job = event->owner;
    arl_ns now = rig->sim->now;
    if (event->kind == ARL_EVENT_RESET) {
        sim_violation(rig->sim, JUDGE_LIVENESS, "overload: a connection that delivers replies is reset");
    } else if (event->kind == ARL_EVENT_GRANTED) {
        if (arl_confirm(rig->engine, job->handle, now) && !job->keeps)
            (void)arl_release(rig->engine, job->handle, now);
    } else if (event->kind == ARL_EVENT_EXTENDED) {
        rig->failed += event->cause != ARL_DONE;
    } else if (event->kind == ARL_EVENT_SCRIPT) {
        rig->scripts += event->cause == ARL_DONE;
    } else if (event->kind == ARL_EVENT_ENDED) {
        rig->ended++;
        rig->failed += event->cause != ARL_DONE;
        arl_drop(rig->engine, job->handle, now);
        job->handle = NULL;
    }
}

/* Handles all outputs; returns when the engine wants a tick. */
static arl_ns settle(struct rig *rig)
{
    struct arl_output out;
    enum arl_output_kind kind;
    while ((kind = arl_next(rig->engine, true, rig->sim->now, &out)) != ARL_TICK) {
        if (kind == ARL_EVENT)
            take_event(rig, &out.event);
        else
            send_command(rig, &out.command);
    }
    return out.tick_at;
}

static void run_for(struct rig *rig, arl_ns duration)
{
    struct sim *sim = rig->sim;
    const arl_ns until = sim->now + duration;
    while (sim->now < until) {
        arl_ns tick_at = arl_ns_min(settle(rig), until);
        const struct reply *reply = &rig->replies[rig->replied % IN_FLIGHT_MAX];
        if (rig->replied < rig->sent && reply->at <= tick_at) {
            sim->now = arl_ns_max(sim->now, reply->at);
            rig->replied++;
            (void)arl_reply(rig->engine, reply->request, reply->answer.outcome, reply->answer.value,
                            sim->now);
        } else {
            sim->now = arl_ns_max(sim->now, tick_at);
            arl_tick(rig->engine, sim->now);
        }
    }
    (void)settle(rig);
}

static void start_jobs(struct rig *rig, int count, arl_ns ttl, bool keeps)
{
    static const enum arl_limit limits[] = {ARL_LIMIT_NONE, ARL_LIMIT_TIMEOUT, ARL_LIMIT_RETRIES,
                                            ARL_LIMIT_NONBLOCKING};
    char key[KEY_BYTES + 1];
    for (int i = 0; i < count; i++) {
        const struct arl_acquire_options options = {.key = key,
                                                    .key_length = KEY_BYTES,
                                                    .ttl = ttl,
                                                    .renewed = true,
                                                    .limit = limits[i % 4],
                                                    .wait_timeout = ARL_SECOND / 2,
                                                    .attempts = 1};
        struct job *job = &rig->jobs[rig->started];
        snprintf(key, sizeof(key), "%-*d", KEY_BYTES, rig->started++);
        job->keeps = keeps;
        (void)arl_acquire(rig->engine, &options, job, rig->sim->now, &job->handle);
    }
}

static void release_all(struct rig *rig)
{
    for (int i = 0; i < rig->started; i++) {
        if (rig->jobs[i].handle != NULL)
            (void)arl_release(rig->engine, rig->jobs[i].handle, rig->sim->now);
    }
}

static void expect_at_most(struct rig *rig, enum judge judge, int found, int most, const char *what)
{
    if (found > most)
        sim_violation(rig->sim, judge, "overload: %d %s, but at most %d are expected", found, what, most);
}

/* ---- the scenarios ---- */

/* The burst outlasts the reply timeout and the holders' lease. */
static void slow_link(struct rig *rig)
{
    const int holders = 3;
    rig->bandwidth = dice_magnitude(&rig->sim->dice, 5000, 100000);
    const arl_ns work = 3 * BURST * (KEY_BYTES + COMMAND_BYTES) * ARL_SECOND / rig->bandwidth;
    start_jobs(rig, holders, work / 4, true);
    run_for(rig, dice_between(&rig->sim->dice, ARL_SECOND, work));
    start_jobs(rig, BURST, HOUR, false);
    run_for(rig, work * 5 / 4);
    expect_at_most(rig, JUDGE_LIVENESS, rig->failed, 0, "locks failed or were lost on a slow link");
    expect_at_most(rig, JUDGE_LIVENESS, BURST - rig->ended, 0, "locks are unfinished on a slow link");
    expect_at_most(rig, JUDGE_WIRE, rig->sent - rig->renewals, 2 * BURST + holders, "commands for a burst");
}

static void extensions_on_a_slow_link(struct rig *rig)
{
    start_jobs(rig, BURST, HOUR, true);
    run_for(rig, 3 * ARL_SECOND);
    rig->bandwidth = dice_magnitude(&rig->sim->dice, 5000, 50000);
    const arl_ns work = BURST * (KEY_BYTES + COMMAND_BYTES) * ARL_SECOND / rig->bandwidth;
    start_jobs(rig, 1, work * 3 / 4, true);
    run_for(rig, ARL_SECOND);
    for (int i = 0; i < BURST && rig->failed == 0; i++)
        (void)arl_extend(rig->engine, rig->jobs[i].handle, 2 * HOUR, rig->sim->now);
    run_for(rig, 2 * work);
    expect_at_most(rig, JUDGE_LIVENESS, rig->failed, 0, "locks were lost or not extended on a slow link");
}

/* A renewal cannot overtake a script that was written, so flow control must weigh scripts by their size.
 * The lease lasts as long as the transfer of 12.5 of the largest scripts: 1.5 s at 100 kB/s. */
static void scripts_on_a_slow_link(struct rig *rig)
{
    static const char body[SCRIPT_BYTES_MAX];
    struct dice *dice = &rig->sim->dice;
    rig->bandwidth = dice_magnitude(dice, 50000, 200000);
    const arl_ns transfer = SCRIPT_BYTES_MAX * ARL_SECOND / rig->bandwidth, ttl = transfer * 25 / 2;
    const arl_ns smallest = dice_magnitude(dice, 10, SCRIPT_BYTES_MAX);
    if (dice_chance(dice, 30))
        arl_protect(rig->engine, (uint32_t)dice_below(dice, 2), ttl);
    start_jobs(rig, 3, ttl, true);
    run_for(rig, dice_between(dice, ARL_SECOND, ARL_SECOND + ttl));
    for (int i = 0; i < BURST; i++) {
        const struct arl_script script = {.body = body,
                                          .length = (size_t)dice_magnitude(dice, smallest, SCRIPT_BYTES_MAX)};
        (void)arl_submit(rig->engine, &script, NULL, rig->sim->now);
    }
    run_for(rig, 2 * BURST * transfer);
    expect_at_most(rig, JUDGE_LIVENESS, rig->failed, 0, "locks were lost behind scripts");
    expect_at_most(rig, JUDGE_LIVENESS, BURST - rig->scripts, 0, "scripts are unfinished on a slow link");
}

/* Flow control must not throttle a link that only has a high latency, or gets one during a burst. */
static void long_link(struct rig *rig)
{
    bool changes = dice_chance(&rig->sim->dice, 50);
    start_jobs(rig, 1, ARL_SECOND, false); /* A short lease makes the window sensitive to delay. */
    if (changes)
        (void)settle(rig);
    else
        run_for(rig, ARL_SECOND);
    rig->latency = dice_between(&rig->sim->dice, 100 * ARL_MS, 400 * ARL_MS);
    start_jobs(rig, BURST, HOUR, false);
    run_for(rig, 6 * rig->latency + (changes ? 2 * ARL_SECOND + 2 * rig->latency : 0));
    expect_at_most(rig, JUDGE_LIVENESS, rig->started - rig->ended + rig->failed, 0,
                   "locks are unfinished on a long link");
}

/* One burst exceeds the limit; the traffic after it is far below. */
static void rate_limiter(struct rig *rig)
{
    rig->rate_limit = 30 + dice_below(&rig->sim->dice, 50);
    start_jobs(rig, BURST, dice_magnitude(&rig->sim->dice, ARL_SECOND, HOUR), false);
    run_for(rig, 5 * ARL_SECOND);
    const int failed = rig->failed;
    while (rig->started < JOBS_MAX) {
        start_jobs(rig, 1, HOUR, false);
        run_for(rig, ARL_SECOND / 5);
    }
    expect_at_most(rig, JUDGE_WIRE, rig->sent, 4 * rig->started, "commands behind a rate limiter");
    expect_at_most(rig, JUDGE_LIVENESS, rig->failed - failed, 0, "locks failed long after the burst");
    expect_at_most(rig, JUDGE_LIVENESS, keys_left(rig), 0, "keys are left behind a rate limiter");
}

/* Every release gets an error reply for a while. */
static void busy_server(struct rig *rig)
{
    const int seconds = 5 + dice_below(&rig->sim->dice, 60);
    const int jobs = dice_chance(&rig->sim->dice, 50) ? BURST : 1;
    bool expire = dice_chance(&rig->sim->dice, 50);
    start_jobs(rig, jobs, expire ? 4 * ARL_SECOND : HOUR, true);
    run_for(rig, ARL_SECOND);
    rig->error = ARL_TRANSIENT_ERROR;
    release_all(rig);
    run_for(rig, seconds * ARL_SECOND);
    const int sent = rig->sent;
    expect_at_most(rig, JUDGE_WIRE, sent, 3 * jobs + RETRIES_PER_SECOND * (seconds + 2),
                   "commands to a busy server");
    rig->error = ARL_EXECUTED;
    run_for(rig, 410 * ARL_MS + 12 * rig->latency);
    expect_at_most(rig, JUDGE_LIVENESS, keys_left(rig), 0, "keys are left after the server has recovered");
    expect_at_most(rig, JUDGE_WIRE, rig->sent - sent, expire ? 0 : 2 * jobs, "releases after the recovery");
}

/* A proxy fails each command, but the last commands have set their keys nevertheless. */
static void failing_proxy(struct rig *rig)
{
    rig->error = ARL_OUTCOME_UNKNOWN;
    start_jobs(rig, BURST, HOUR, false);
    run_for(rig, ARL_SECOND);
    rig->executes = true;
    start_jobs(rig, JOBS_MAX - BURST, HOUR, false);
    run_for(rig, ARL_SECOND);
    expect_at_most(rig, JUDGE_WIRE, rig->sent, JOBS_MAX + 4 * RETRIES_PER_SECOND,
                   "commands for failed acquires");
    rig->error = ARL_EXECUTED;
    run_for(rig, 20 * ARL_SECOND);
    expect_at_most(rig, JUDGE_LIVENESS, keys_left(rig), 0, "keys of failed acquires are left");
}

/* ---- a run ---- */

static void *allocate_memory(void *ctx, size_t size)
{
    (void)ctx;
    return malloc(size);
}

static void free_memory(void *ctx, void *memory)
{
    (void)ctx;
    free(memory);
}

static int draw(void *ctx, uint8_t bytes[ARL_TOKEN_SIZE])
{
    const uint64_t first = dice_word(ctx), words[] = {first, dice_word(ctx)};
    memcpy(bytes, words, ARL_TOKEN_SIZE);
    return 0;
}

void overload_run(struct sim *sim)
{
    static void (*const scenarios[])(struct rig *) = {
        slow_link,    extensions_on_a_slow_link, scripts_on_a_slow_link, long_link, rate_limiter, busy_server,
        failing_proxy};
    const struct arl_settings settings = {.alloc = allocate_memory,
                                          .release = free_memory,
                                          .random_bytes = draw,
                                          .ctx = &sim->dice,
                                          .seed = sim->seed,
                                          .reply_timeout = 500 * ARL_MS};
    struct rig rig = {.sim = sim,
                      .engine = arl_new(&settings),
                      .latency = dice_magnitude(&sim->dice, ARL_MS / 10, 20 * ARL_MS)};
    arl_connected(rig.engine, dice_chance(&sim->dice, 70) ? 2 : 0, sim->now);
    scenarios[dice_below(&sim->dice, sizeof(scenarios) / sizeof(*scenarios))](&rig);
    arl_del(rig.engine);
    sim->now = 0;
}
