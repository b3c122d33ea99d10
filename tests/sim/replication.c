#include "sim.h"

/* ---- streams ---- */

/* From when on (ns) the host and its primary reach each other. */
static arl_ns reachable_at(const struct sim *sim, const struct host *host)
{
    arl_ns own = host->cut_off_until, other = host->follows->cut_off_until;
    return own > sim->now && other > sim->now ? sim->now : arl_ns_max(own, other);
}

static void transfer(struct sim *sim, struct host *host)
{
    agenda_set(&sim->agenda, &host->transfer, sim->now + dice_between(&sim->dice, 0, host->lag));
}

static bool can_replicate(const struct host *host)
{
    return host->up && host->follows != NULL && host->follows->up && host->follows->node.is_primary;
}

static void pump(struct sim *sim, struct host *host)
{
    if (host->transfer.place != 0 || !can_replicate(host))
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
    struct listed_replica *listed = host->follows->node.listed;
    if (sim->plan.control == CONTROL_LISTED_TWICE) /* its first connection broke at once */
        listed[host->index] = (struct listed_replica){.connected = true, .acked = -1};
    /* Where one replica is enough, counting it twice does no harm. */
    bool twice = listed[host->index].connected &&
                 (sim->plan.replicas < 2 || sim->plan.control == CONTROL_LISTED_TWICE);
    NOTE(sim, "s%d: connects to s%d%s", host->index, host->follows->index,
         twice ? ", which lists it twice" : "");
    host->slot = host->index + (twice ? NODES_MAX : 0);
    listed[host->slot] = (struct listed_replica){.connected = true, .acked = -1};
    host->stream = STREAM_IDLE;
}

static void ring_transfer(struct sim *sim, struct alarm *alarm)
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
        host->node.id = host->follows->node.id;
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
    const struct host *host = &sim->replication.hosts[conn->master];
    return !host->up || host->crashes != conn->crashes;
}

bool replication_blocks(struct sim *sim, struct conn *conn, const struct server_command *command)
{
    const struct node *node = &sim->replication.hosts[conn->master].node;
    if (command->verb != ARL_WAIT)
        return false;
    if (conn->wait_until == 0)
        conn->wait_until = sim->now + command->ttl;
    return conn->open && node->is_primary && sim->now < conn->wait_until &&
           node_acks(node, conn->written) < command->replicas;
}

struct server_answer replication_execute(struct sim *sim, struct conn *conn, const struct message *message)
{
    struct host *host = &sim->replication.hosts[conn->master];
    int64_t elsewhere = 0;
    /* A redirected command takes another connection, to any server that considers itself a primary. */
    for (int i = 0; message->redirected && i < sim->plan.nodes; i++) {
        struct host *other = &sim->replication.hosts[i];
        if (other->up && other->node.is_primary && i != conn->master)
            host = other;
    }
    server_go_to(&host->node.server, sim->now);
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
    replication->primary = &replication->hosts[0];
    replication->last_id = 1;
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &replication->hosts[i];
        node_start(&host->node, hooks, replication->last_id);
        host->node.server.early = sim->plan.early;
        if (!sim->plan.first_use)
            host->node.term = (struct term){replication->last_id, -10 * sim->plan.grace};
        node_save(&host->node, &host->disk);
        host->index = i;
        host->up = true;
        host->crashes = 0;
        host->cut_off_until = 0;
        host->lag = plan_lag(&sim->plan, &sim->dice);
        host->transfer = (struct alarm){.ring = ring_transfer};
        host->stream = STREAM_DISCONNECTED;
        host->follows = i > 0 ? replication->primary : NULL;
        if (i > 0) {
            node_demote(&host->node);
            connect_to_primary(sim, host);
        }
    }
    replication_pump(sim);
}
