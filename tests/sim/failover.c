#include "sim.h"

static struct host *any_host(struct sim *sim)
{
    return &sim->replication.hosts[dice_below(&sim->dice, sim->plan.nodes)];
}

/* How long (ns) it takes until a change is noticed or repaired: hardly any time, or up to three grace periods. */
static arl_ns reaction_time(struct sim *sim)
{
    arl_ns grace = sim->plan.grace;
    return dice_between(&sim->dice, 0, dice_chance(&sim->dice, 55) ? grace / 10 : 3 * grace);
}

/* May two primaries serve at the same time? */
static bool allows_two_primaries(const struct plan *plan)
{
    return plan->replicas >= plan->nodes / 2 || plan->control != CONTROL_NONE;
}

/* ---- one server ---- */

/* Those who are not told find out with their next command. */
static void disconnect_some_clients(struct sim *sim, const struct host *host)
{
    for (int i = 0; i < sim->plan.processes; i++) {
        struct process *process = &sim->processes[i];
        if (process->conn != NULL && process->conn->master == host->index && dice_chance(&sim->dice, 50))
            process_cut(sim, process);
    }
}

static void follow_primary(struct sim *sim, struct host *host)
{
    struct host *primary = sim->replication.primary;
    if (host == primary || host->follows == primary)
        return;
    NOTE(sim, "s%d: follows s%d", host->index, primary->index);
    replication_disconnect(sim, host);
    replication_drop_replicas(sim, host);
    host->follows = primary;
    node_demote(&host->node);
    net_wake_waits(sim);
    disconnect_some_clients(sim, host);
}

static void ring_repoint(struct sim *sim, struct alarm *alarm)
{
    follow_primary(sim, ALARM_OF(alarm, struct host, repoint));
    replication_pump(sim);
}

static bool crash(struct sim *sim, struct host *host)
{
    if (!host->up)
        return false;
    NOTE(sim, "s%d: crashes", host->index);
    if (dice_chance(&sim->dice, 25)) /* appendfsync always */
        node_save(&host->node, &host->disk);
    replication_disconnect(sim, host);
    replication_drop_replicas(sim, host);
    host->up = false;
    host->crashes++;
    agenda_set(&sim->agenda, &host->boot, sim->now + reaction_time(sim) / 3);
    disconnect_some_clients(sim, host);
    return true;
}

static void boot(struct sim *sim, struct host *host)
{
    const struct server_hooks hooks = host->node.server.hooks;
    bool empty = dice_chance(&sim->dice, 35);
    NOTE(sim, "s%d: starts %s", host->index, empty ? "empty" : "from its snapshot");
    agenda_unset(&sim->agenda, &host->boot);
    node_start(&host->node, &hooks, ++sim->replication.last_id);
    host->node.server.early = sim->plan.early;
    host->up = true;
    if (!empty)
        node_load(&host->node, &host->disk);
    if (host->follows != NULL)
        node_demote(&host->node);
    if (host == sim->replication.primary)
        coverage_new_primary(sim, empty ? SEEN_EMPTY_RESTART : SEEN_STALE_RESTART);
}

static void ring_boot(struct sim *sim, struct alarm *alarm)
{
    boot(sim, ALARM_OF(alarm, struct host, boot));
    replication_pump(sim);
}

/* ---- the topology ---- */

/* Cuts off the host, at times together with others. Their clients still reach them. */
static void partition(struct sim *sim, const struct host *host)
{
    arl_ns until = sim->now + dice_between(&sim->dice, 0, 3 * sim->plan.grace);
    for (int i = 0; i < sim->plan.nodes; i++) {
        if (i != host->index && !dice_chance(&sim->dice, 20))
            continue;
        NOTE(sim, "s%d: is cut off for %lld ms", i, (long long)((until - sim->now) / ARL_MS));
        sim->replication.hosts[i].cut_off_until = until;
    }
}

/* Expiry times are replicated as wall-clock times, and the new primary's clock has another offset. */
static void skew_expiries(struct sim *sim, struct host *host)
{
    arl_ns skew = dice_between(&sim->dice, -sim->plan.ttl, sim->plan.ttl);
    for (int i = 0; i < KEYS_MAX; i++)
        host->node.server.keys[i].expires_at += skew;
}

static void announce_primary(struct sim *sim)
{
    sim->masters = sim->replication.primary->index;
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &sim->replication.hosts[i];
        /* In a control, the old primary serves until the faults stop. */
        if (host->follows != NULL || sim->plan.control <= CONTROL_UNPROTECTED)
            agenda_set(&sim->agenda, &host->repoint, sim->now + reaction_time(sim));
    }
    for (int i = 0; i < sim->plan.processes; i++)
        process_told(sim, &sim->processes[i], reaction_time(sim));
}

static bool promote(struct sim *sim)
{
    struct replication *replication = &sim->replication;
    struct host *old = replication->primary;
    int nodes = sim->plan.nodes;
    if (nodes == 1)
        return crash(sim, old);
    struct host *host = &replication->hosts[(old->index + 1 + dice_below(&sim->dice, nodes - 1)) % nodes];
    if (sim->plan.control == CONTROL_POINTED_BACK)
        host = &replication->hosts[old->index == 0];
    if (!host->up)
        boot(sim, host);
    NOTE(sim, "s%d: is promoted in place of s%d", host->index, old->index);
    if (host->follows != NULL || sim->plan.control != CONTROL_POINTED_BACK) {
        replication_disconnect(sim, host);
        replication_drop_replicas(sim, host);
        host->follows = NULL;
        node_promote(&host->node, ++replication->last_id);
        if (dice_chance(&sim->dice, 20))
            skew_expiries(sim, host);
    }
    replication->primary = host;
    coverage_new_primary(sim, SEEN_PROMOTION);
    if (!allows_two_primaries(&sim->plan)) {
        (void)crash(sim, old);
        follow_primary(sim, old);
    } else if (dice_chance(&sim->dice, 20)) {
        (void)crash(sim, old);
    } else if (dice_chance(&sim->dice, 40)) {
        partition(sim, old);
    }
    announce_primary(sim);
    return true;
}

static bool inject(struct sim *sim, struct process *process, enum fault_kind kind)
{
    struct host *host = dice_chance(&sim->dice, 60) ? sim->replication.primary : any_host(sim);
    switch (kind) {
    case FAULT_PROMOTE:
        return promote(sim);
    case FAULT_CRASH:
        return crash(sim, host);
    case FAULT_PARTITION:
        partition(sim, host);
        return true;
    case FAULT_RESYNC:
        replication_drop_replicas(sim, host);
        return true;
    case FAULT_FLUSH:
        if (!host->up || !host->node.is_primary)
            return false;
        NOTE(sim, "s%d: FLUSHALL", host->index);
        node_flush(&host->node);
        if (host == sim->replication.primary)
            coverage_new_primary(sim, SEEN_FLUSH);
        return true;
    default:
        process->master = any_host(sim)->index;
        NOTE(sim, "p%d: is given the address of s%d", process->index, process->master);
        process_cut(sim, process);
        process_told(sim, process, reaction_time(sim));
        return true;
    }
}

/* Leaves a lease to the standby thread, which chance alone would seldom do during a failover. */
static void block_holder(struct sim *sim)
{
    const struct task *holder = judge_believer(sim, sim->records[0].holder);
    if (holder != NULL)
        process_stall(sim, holder->process, dice_between(&sim->dice, 0, 3 * sim->plan.grace));
}

bool failover_happen(struct sim *sim, struct process *process, enum fault_kind kind)
{
    bool happened = inject(sim, process, kind);
    if (dice_chance(&sim->dice, 10))
        block_holder(sim);
    replication_pump(sim);
    return happened;
}

/* ---- beginning and end ---- */

static void ring_snapshot(struct sim *sim, struct alarm *alarm)
{
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &sim->replication.hosts[i];
        if (host->up && dice_chance(&sim->dice, 50))
            node_save(&host->node, &host->disk);
    }
    if (!sim->ending)
        agenda_set(&sim->agenda, alarm, sim->now + dice_between(&sim->dice, 0, 2 * sim->plan.grace));
}

void failover_start(struct sim *sim)
{
    for (int i = 0; i < sim->plan.nodes; i++) {
        sim->replication.hosts[i].boot = (struct alarm){.ring = ring_boot};
        sim->replication.hosts[i].repoint = (struct alarm){.ring = ring_repoint};
    }
    sim->faults.copy.ring = ring_snapshot;
}

void failover_stop(struct sim *sim)
{
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &sim->replication.hosts[i];
        host->cut_off_until = 0;
        host->lag = arl_ns_min(host->lag, ARL_MS);
        host->node.server.fails_after = -1;
        agenda_unset(&sim->agenda, &host->transfer); /* the pump sets it anew */
        if (!host->up)
            boot(sim, host);
        follow_primary(sim, host);
    }
    replication_pump(sim);
}
