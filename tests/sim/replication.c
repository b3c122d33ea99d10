#include "sim.h"

uint32_t replication_new_id(struct sim *sim)
{
    return ++sim->replication.last_id;
}

/* ---- streams ---- */

/* Returns the time from which the host and its primary can reach each other. */
static arl_ns reachable_at(const struct sim *sim, const struct host *host)
{
    arl_ns own = host->partitioned_until, other = host->follows->partitioned_until;
    return own > sim->now && other > sim->now ? sim->now : arl_ns_max(own, other);
}

static void transfer(struct sim *sim, struct host *host)
{
    arl_ns lag = sim->plan.slow_lag != 0 ? sim->plan.slow_lag : dice_between(&sim->dice, 0, host->lag);
    agenda_set(&sim->agenda, &host->transfer, sim->now + lag);
}

static bool can_replicate(const struct host *host)
{
    return host->up && host->follows != NULL && host->follows->up && host->follows->node.is_primary;
}

static void pump(struct sim *sim, struct host *host)
{
    if (alarm_is_set(&host->transfer) || !can_replicate(host))
        return;
    const struct node *primary = &host->follows->node;
    if (host->stream == STREAM_IDLE) {
        if (primary->listed[host->slot].acked == primary->offset)
            return;
        node_save(primary, &host->batch);
        host->stream = STREAM_DATA;
    }
    transfer(sim, host);
}

void replication_pump(struct sim *sim)
{
    for (int i = 0; i < sim->plan.nodes; i++)
        pump(sim, &sim->replication.hosts[i]);
}

static void connect_to_primary(struct sim *sim, struct host *host)
{
    struct node *primary = &host->follows->node;
    /* The term of 0.3 relies on the number of listed replicas, unless one is enough. */
    bool may_list_twice = sim->plan.replicas < 2 || !plan_is_legacy(&sim->plan);
    bool twice = may_list_twice && primary->listed[host->index].connected;
    NOTE(sim, "s%d: connects to s%d%s", host->index, host->follows->index,
         twice ? ", which lists it twice" : "");
    host->slot = host->index + (twice ? NODES_MAX : 0);
    server_advance(&primary->server, sim->now);
    node_attach(primary, host->slot, replication_new_id(sim));
    /* A partial resynchronization is online at once. */
    primary->listed[host->slot].online = host->node.is.id == primary->is.id;
    host->stream = STREAM_IDLE;
    coverage_attached(sim, host);
}

/* Heartbeats are not simulated one by one: a replica that can be reached has just sent one. */
static void receive_heartbeats(struct sim *sim, struct host *primary)
{
    for (int i = 0; i < sim->plan.nodes; i++) {
        const struct host *host = &sim->replication.hosts[i];
        if (host->follows == primary && host->stream != STREAM_DISCONNECTED &&
            reachable_at(sim, host) <= sim->now)
            primary->node.listed[host->slot].heard_at = sim->now;
    }
}

static void on_transfer(struct sim *sim, struct alarm *alarm)
{
    struct host *host = ALARM_OF(alarm, struct host, transfer);
    if (!can_replicate(host))
        return;
    if (reachable_at(sim, host) > sim->now) {
        agenda_set(&sim->agenda, alarm, reachable_at(sim, host));
        return;
    }
    if (host->stream == STREAM_DISCONNECTED) {
        connect_to_primary(sim, host);
    } else if (host->stream == STREAM_DATA) {
        node_load(&host->node, &host->batch);
        host->node.has_backlog = true;
        host->follows->node.listed[host->slot].online = true;
        host->stream = STREAM_ACK;
    } else {
        host->follows->node.listed[host->slot].acked = host->batch.offset;
        host->stream = STREAM_IDLE;
        net_wake_waits(sim);
    }
    pump(sim, host);
}

void replication_disconnect(struct sim *sim, struct host *host)
{
    if (host->stream != STREAM_DISCONNECTED && reachable_at(sim, host) <= sim->now &&
        dice_chance(&sim->dice, 50))
        host->follows->node.listed[host->slot].connected = false;
    host->stream = STREAM_DISCONNECTED;
    agenda_unset(&sim->agenda, &host->transfer);
}

void replication_drop_replicas(struct sim *sim, const struct host *host)
{
    for (int i = 0; i < sim->plan.nodes; i++) {
        if (sim->replication.hosts[i].follows == host)
            replication_disconnect(sim, &sim->replication.hosts[i]);
    }
}

/* ---- clients ---- */

bool replication_is_dead(const struct sim *sim, const struct conn *conn)
{
    const struct host *host = &sim->replication.hosts[conn->primary];
    return !host->up || host->crashes != conn->crashes;
}

bool replication_blocks(struct sim *sim, struct conn *conn, const struct server_command *command)
{
    const struct node *node = &sim->replication.hosts[conn->primary].node;
    if (command->verb != ARL_WAIT)
        return false;
    if (conn->wait_until == 0)
        conn->wait_until = sim->now + command->ttl;
    return conn->open && node->is_primary && sim->now < conn->wait_until &&
           node_acks(node, conn->written) < command->replicas;
}

struct server_answer replication_execute(struct sim *sim, struct conn *conn, const struct message *message)
{
    struct host *host = &sim->replication.hosts[conn->primary];
    int64_t elsewhere = 0;
    /* A redirected command takes another connection, to any server that considers itself a primary. */
    for (int i = 0; message->redirected && i < sim->plan.nodes; i++) {
        struct host *other = &sim->replication.hosts[i];
        if (other->up && other->node.is_primary && i != conn->primary)
            host = other;
    }
    server_advance(&host->node.server, sim->now);
    receive_heartbeats(sim, host);
    if (message->command.verb == ARL_TERM)
        coverage_term(sim, &host->node);
    struct server_answer answer =
        node_execute(&host->node, &message->command, message->redirected ? &elsewhere : &conn->written);
    judge_host(sim, host, &message->command, &answer);
    coverage_executed(sim, host, conn, message, &answer);
    replication_pump(sim);
    return answer;
}

void replication_start(struct sim *sim, const struct server_hooks *hooks)
{
    struct replication *replication = &sim->replication;
    struct node *primary = &replication->hosts[0].node;
    replication->primary = &replication->hosts[0];
    replication->last_id = 0;
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &replication->hosts[i];
        node_start(&host->node, hooks, replication_new_id(sim));
        host->node.server.early = sim->plan.early;
        host->node.legacy = plan_is_legacy(&sim->plan);
        host->was_replaced = host->has_strayed = false;
        host->index = i;
        host->up = true;
        host->crashes = 0;
        host->partitioned_until = 0;
        host->lag = plan_lag(&sim->plan, &sim->dice);
        host->transfer = (struct alarm){.fire = on_transfer};
        host->stream = STREAM_DISCONNECTED;
        host->follows = i > 0 ? replication->primary : NULL;
        if (i > 0) {
            node_demote(&host->node);
            connect_to_primary(sim, host);
            primary->listed[host->slot].online = true;
        }
    }
    if (!sim->plan.first_use)
        primary->term = (struct term){primary->is, -10 * sim->plan.grace};
    for (int i = 0; i < sim->plan.nodes; i++) {
        node_save(primary, &replication->hosts[i].disk);
        node_load(&replication->hosts[i].node, &replication->hosts[i].disk);
    }
    replication_pump(sim);
}
