#include "model_node.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "node.h"

#define TERM_KEY "arl-term:v2"
#define LONG_TTL (3600 * ARL_SECOND) /* With this TTL, nothing expires or times out. */

/* A pair is a real server with one connection, and the model of both. */
struct pair {
    struct real_server real;
    redisContext *connection;
    struct resp_buffer *buffer;
    struct node node;
    int64_t written;
    struct pair *replica; /* A replica that acknowledges writes, or NULL. */
};

static void expect(bool alike, const char *what)
{
    if (alike)
        return;
    printf("the model and the server differ in %s\n", what);
    exit(1);
}

static uint32_t new_id(void)
{
    static uint32_t last;
    return ++last;
}

static redisReply *ask(struct pair *pair, const char *command)
{
    redisAppendCommand(pair->connection, command);
    return model_reply(pair->connection);
}

static arl_ns server_time(struct pair *pair)
{
    redisReply *reply = ask(pair, "TIME");
    arl_ns now = atoll(reply->element[0]->str) * ARL_SECOND + atoll(reply->element[1]->str) * 1000;
    freeReplyObject(reply);
    return now;
}

static void let_time_pass(void)
{
    nanosleep(&(struct timespec){.tv_nsec = 10 * ARL_MS}, NULL);
}

/* ---- commands ---- */

/* Executes a command on both, and returns the server's value and the model's. Their outcomes must be
 * equal. */
static int64_t execute(struct pair *pair, enum arl_verb verb, int replicas, arl_ns ttl, int64_t *modelled)
{
    static const uint8_t token[ARL_TOKEN_SIZE] = {1};
    const struct arl_command command = {.verb = verb,
                                        .with_text = true,
                                        .key = "k",
                                        .key_length = 1,
                                        .token = token,
                                        .ttl = ttl,
                                        .replicas = (uint32_t)replicas};
    const struct server_command same = {
        .verb = (uint8_t)verb, .with_text = true, .token = 1, .ttl = ttl, .replicas = replicas};
    server_advance(&pair->node.server, server_time(pair));
    pair->buffer->length = 0;
    expect(resp_format(pair->buffer, &command) == 0, "the commands that they accept");
    redisAppendFormattedCommand(pair->connection, pair->buffer->data, pair->buffer->length);
    redisReply *reply = model_reply(pair->connection);
    struct server_answer real = model_answer(verb, reply),
                         ours = node_execute(&pair->node, &same, &pair->written);
    freeReplyObject(reply);
    printf("port %d, verb %d, replicas=%d: server %d, %lld; model %d, %lld\n", pair->real.port, (int)verb,
           replicas, (int)real.outcome, (long long)real.value, (int)ours.outcome, (long long)ours.value);
    expect(real.outcome == ours.outcome, "an outcome");
    *modelled = ours.value;
    return real.outcome == ARL_EXECUTED ? real.value : 0;
}

static void compare_lock(struct pair *pair, enum arl_verb verb)
{
    int64_t ours, real = execute(pair, verb, 1, verb == ARL_TRY ? LONG_TTL : ARL_MS, &ours);
    expect(arl_ns_min(real, 1) == arl_ns_min(ours, 1), "the reply to a lock command");
}

static void compare_wait(struct pair *pair)
{
    static struct dataset data;
    if (pair->replica != NULL) {
        node_save(&pair->node, &data);
        node_load(&pair->replica->node, &data);
        pair->node.listed[0].acked = data.offset;
    }
    int64_t ours, real = execute(pair, ARL_WAIT, 1, pair->replica != NULL ? LONG_TTL : ARL_MS, &ours);
    expect(real == ours, "the reply to WAIT");
}

/* Makes the replica send a heartbeat now. */
static void hear_from_replica(struct pair *pair)
{
    pair->node.listed[0].heard_at = server_time(pair);
    freeReplyObject(ask(pair, "SET heartbeat 1"));
    freeReplyObject(ask(pair, "WAIT 1 0"));
}

/* The model runs at the server's time before the command, so the replies may differ by its duration. */
static void compare_term(struct pair *pair, int replicas)
{
    struct term *term = &pair->node.term;
    arl_ns since = term->since;
    let_time_pass();
    if (pair->replica != NULL)
        hear_from_replica(pair);
    int64_t ours, real = execute(pair, ARL_TERM, replicas, ARL_MS, &ours);
    arl_ns now = server_time(pair);
    int64_t slack = ours > 0 ? (now - pair->node.server.now) / ARL_MS + 2 : 0;
    /* On an overloaded machine, the heartbeat may be too old already. */
    bool stalled = pair->replica != NULL && now - pair->node.listed[0].heard_at >= 2 * ARL_SECOND;
    expect(stalled || ((real < 0) == (ours < 0) && llabs(real - ours) <= slack), "the reply to TERM");
    redisReply *stored = ask(pair, "GET " TERM_KEY);
    expect((stored->str != NULL) == (term->of.run != 0), "whether the term key exists");
    if (term->since != since)
        term->since = atoll(strrchr(stored->str, ' ')) * ARL_MS;
    freeReplyObject(stored);
}

static void compare_all(struct pair *pair)
{
    compare_lock(pair, ARL_RENEW);
    compare_lock(pair, ARL_TRY);
    for (int replicas = 2; replicas >= 0; replicas--)
        compare_term(pair, replicas);
    compare_term(pair, 1); /* A TERM with replicas=0 has left this term alone. */
    compare_term(pair, 2); /* A term that has begun still needs its replicas. */
    compare_wait(pair);
}

/* ---- the topology ---- */

static void reconnect(struct pair *pair)
{
    redisFree(pair->connection);
    pair->connection = model_connect(pair->real.host, pair->real.port);
    pair->written = 0;
}

static void await_info(struct pair *pair, const char *text)
{
    for (bool found = false; !found; let_time_pass()) {
        redisReply *info = ask(pair, "INFO replication");
        found = strstr(info->str, text) != NULL;
        freeReplyObject(info);
    }
}

static void start(struct pair pairs[2], const struct real_server servers[2], struct resp_buffer *buffer)
{
    buffer->term_key = TERM_KEY;
    buffer->term_key_length = strlen(TERM_KEY);
    for (int i = 0; i < 2; i++) {
        pairs[i].real = servers[i];
        pairs[i].buffer = buffer;
        reconnect(&pairs[i]);
        node_start(&pairs[i].node, &(struct server_hooks){0}, new_id());
    }
}

static void follow(struct pair *replica, struct pair *primary)
{
    freeReplyObject(
        redisCommand(replica->connection, "REPLICAOF %s %d", primary->real.host, primary->real.port));
    await_info(replica, "master_link_status:up");
    await_info(primary, "state=online");
    node_demote(&replica->node);
    replica->node.has_backlog = true;
    node_attach(&primary->node, 0, new_id());
    primary->node.listed[0].online = true;
    primary->replica = replica;
}

static void promote(struct pair *replica, struct pair *primary)
{
    freeReplyObject(ask(replica, "REPLICAOF NO ONE"));
    await_info(primary, "connected_slaves:0");
    node_promote(&replica->node, new_id());
    primary->node.listed[0].connected = false;
    primary->replica = NULL;
}

/* Attaches as `redis-cli --rdb` does, and leaves. */
static void back_up(struct pair *pair)
{
    bool has_replica = pair->replica != NULL;
    redisContext *backup = model_connect(pair->real.host, pair->real.port);
    redisAppendCommand(backup, "SYNC");
    for (int done = 0; !done;)
        expect(redisBufferWrite(backup, &done) == REDIS_OK, "whether they accept a backup");
    await_info(pair, has_replica ? "connected_slaves:2" : "connected_slaves:1");
    redisFree(backup);
    await_info(pair, has_replica ? "connected_slaves:1" : "connected_slaves:0");
    node_attach(&pair->node, BACKUP_SLOT, new_id());
    pair->node.listed[BACKUP_SLOT].connected = false;
}

/* This uses one transaction, so that the server keeps its data and creates no backlog. */
static void demote_and_promote(struct pair *pair, const struct pair *other)
{
    freeReplyObject(ask(pair, "MULTI"));
    freeReplyObject(redisCommand(pair->connection, "REPLICAOF %s %d", other->real.host, other->real.port));
    freeReplyObject(ask(pair, "REPLICAOF NO ONE"));
    freeReplyObject(ask(pair, "EXEC"));
    node_demote(&pair->node);
    node_promote(&pair->node, new_id());
}

/* ---- comparisons ---- */

/* With replicas=0, each trace of a promotion ends the term even if the other one is erased. */
static void compare_hidden_promotions(struct pair *pair, const struct pair *other)
{
    compare_term(pair, 0);
    demote_and_promote(pair, other);
    freeReplyObject(ask(pair, "CONFIG RESETSTAT"));
    pair->node.is.role_changes = 0;
    compare_term(pair, 0);
    demote_and_promote(pair, other);
    back_up(pair);
    compare_term(pair, 0);
}

/* A restart that keeps the replication ID leaves a record that differs only in its first field. */
static void compare_with_other_run(struct pair *pair, int replicas)
{
    freeReplyObject(ask(pair, "SETRANGE " TERM_KEY " 0 0000000000000000"));
    pair->node.term.of.run = new_id();
    compare_term(pair, replicas);
}

/* An unresponsive replica stays listed, and satisfies the WAIT of a connection that has written nothing. */
static void compare_with_suspended_replica(struct pair *primary)
{
    static const enum arl_verb writes[] = {ARL_RENEW, ARL_CHECK};
    struct pair *replica = primary->replica;
    primary->replica = NULL;
    kill(replica->real.pid, SIGSTOP);
    for (size_t i = 0; i < sizeof(writes) / sizeof(*writes); i++) {
        reconnect(primary);
        redisReply *reply = ask(primary, "WAIT 1 1");
        expect(reply->integer == node_acks(&primary->node, primary->written), "WAIT without a write");
        freeReplyObject(reply);
        compare_lock(primary, writes[i]);
        compare_wait(primary);
    }
    kill(replica->real.pid, SIGCONT);
    primary->replica = replica;
    compare_wait(primary);
}

void model_compare_nodes(const struct real_server servers[2], struct resp_buffer *buffer)
{
    static struct pair pairs[2];
    struct pair *a = &pairs[0], *b = &pairs[1];
    start(pairs, servers, buffer);
    compare_all(a);
    back_up(a);
    compare_all(a); /* The term continues with another replication ID. */
    compare_with_other_run(a, 0);
    compare_hidden_promotions(b, a);
    follow(b, a);
    compare_all(a);
    compare_all(b);
    back_up(a);
    compare_term(a, 0); /* The term continues with replicas=0. */
    compare_term(a, 1); /* It does not continue for a client that needs replicas. */
    compare_with_other_run(a, 1);
    compare_with_suspended_replica(a);
    promote(b, a);
    compare_all(b);
    follow(a, b);
    compare_all(b);
    compare_all(a);
    promote(a, b);
    compare_all(a);
    compare_all(b); /* A replaced primary keeps its term. */
    freeReplyObject(ask(a, "FLUSHALL"));
    node_flush(&a->node);
    compare_all(a);
}

void model_compare_timeouts(const struct real_server servers[2], struct resp_buffer *buffer)
{
    static struct pair pairs[2];
    struct pair *a = &pairs[0], *b = &pairs[1];
    start(pairs, servers, buffer);
    follow(b, a);
    compare_all(a);
    kill(b->real.pid, SIGSTOP);
    a->replica = NULL;
    for (bool lags = false; !lags; let_time_pass()) {
        redisReply *info = ask(a, "INFO replication");
        const char *lag = strstr(info->str, ",lag=");
        lags = lag == NULL || atoi(lag + strlen(",lag=")) > 2;
        freeReplyObject(info);
    }
    compare_term(a, 1);
    kill(b->real.pid, SIGCONT);
    a->replica = b;
    compare_term(a, 1); /* The term is the same, because the replica has stayed attached. */
    promote(b, a);
    freeReplyObject(ask(a, "CONFIG SET repl-backlog-ttl 1"));
    await_info(a, "repl_backlog_active:0");
    expect(node_free_backlog(&a->node, new_id()), "whether the backlog can be freed");
    compare_all(a);
}
