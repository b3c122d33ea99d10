#include "sim.h"

static struct host *any_host(struct sim *sim)
{
    return &sim->replication.hosts[dice_below(&sim->dice, sim->plan.nodes)];
}

/* Draws the time until a change is noticed or repaired, which is very short or up to three grace periods. */
static arl_ns reaction_time(struct sim *sim)
{
    arl_ns grace = sim->plan.grace;
    return dice_between(&sim->dice, 0, dice_chance(&sim->dice, 55) ? grace / 10 : 3 * grace);
}

/* Returns whether two primaries may serve at the same time. */
static bool allows_two_primaries(const struct plan *plan)
{
    return plan->replicas >= plan->nodes / 2 || plan->control == CONTROL_UNPROTECTED ||
           plan->control == CONTROL_MINORITY;
}

/* A control with the term of 0.3 has only its own history, so that an overlap can be attributed to it. */
static bool allows(const struct plan *plan, enum control history)
{
    return !plan_is_legacy(plan) || plan->control == history;
}

/* Decides whether a history occurs now. It always does in its own control. */
static bool occurs(struct sim *sim, enum control history, int percent)
{
    return allows(&sim->plan, history) && (sim->plan.control == history || dice_chance(&sim->dice, percent));
}

/* ---- one server ---- */

/* Disconnects about half of the host's clients. The others notice the change with their next command. */
static void disconnect_some_clients(struct sim *sim, const struct host *host)
{
    for (int i = 0; i < sim->plan.processes; i++) {
        struct process *process = &sim->processes[i];
        if (process->conn != NULL && process->conn->primary == host->index && dice_chance(&sim->dice, 50))
            process_disconnect(sim, process);
    }
}

static void follow(struct sim *sim, struct host *host, struct host *primary)
{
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

static void follow_primary(struct sim *sim, struct host *host)
{
    follow(sim, host, sim->replication.primary);
}

static void on_repoint(struct sim *sim, struct alarm *alarm)
{
    follow_primary(sim, ALARM_OF(alarm, struct host, repoint));
    replication_pump(sim);
}

static bool crash(struct sim *sim, struct host *host)
{
    if (!host->up)
        return false;
    NOTE(sim, "s%d: crashes", host->index);
    if (dice_chance(&sim->dice, 25)) /* This models `appendfsync always`. */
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
    node_start(&host->node, &hooks, replication_new_id(sim));
    host->node.server.early = sim->plan.early;
    host->up = true;
    if (!empty)
        node_load(&host->node, &host->disk);
    if (host->follows != NULL)
        node_demote(&host->node);
    else
        host->node.is.id = replication_new_id(sim);
    if (host == sim->replication.primary)
        coverage_new_primary(sim, empty ? SEEN_EMPTY_RESTART : SEEN_STALE_RESTART);
}

static void on_boot(struct sim *sim, struct alarm *alarm)
{
    boot(sim, ALARM_OF(alarm, struct host, boot));
    replication_pump(sim);
}

/* ---- backups ---- */

static void free_backlog(struct sim *sim, struct host *host)
{
    if (host->up && node_free_backlog(&host->node, replication_new_id(sim)))
        NOTE(sim, "s%d: frees its backlog", host->index);
}

static bool begin_backup(struct sim *sim, struct host *host)
{
    if (!host->up || !host->node.is_primary || !allows(&sim->plan, CONTROL_BACKUP))
        return false;
    NOTE(sim, "s%d: a backup attaches", host->index);
    node_attach(&host->node, BACKUP_SLOT, replication_new_id(sim));
    host->node.listed[BACKUP_SLOT].online = dice_chance(&sim->dice, 50);
    agenda_set(&sim->agenda, &host->backup, sim->now + dice_between(&sim->dice, 0, 2 * sim->plan.grace));
    return true;
}

static void on_backup(struct sim *sim, struct alarm *alarm)
{
    struct host *host = ALARM_OF(alarm, struct host, backup);
    NOTE(sim, "s%d: its backup ends", host->index);
    host->node.listed[BACKUP_SLOT].connected = false;
    if (dice_chance(&sim->dice, 50))
        free_backlog(sim, host);
}

/* ---- the topology ---- */

/* Partitions the host, sometimes together with others. Their clients still reach them. */
static void partition(struct sim *sim, const struct host *host)
{
    arl_ns until = sim->now + dice_between(&sim->dice, 0, 3 * sim->plan.grace);
    for (int i = 0; i < sim->plan.nodes; i++) {
        if (i != host->index && !dice_chance(&sim->dice, 20))
            continue;
        NOTE(sim, "s%d: is partitioned for %lld ms", i, (long long)((until - sim->now) / ARL_MS));
        sim->replication.hosts[i].partitioned_until = until;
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
    sim->latest_primary = sim->replication.primary->index;
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &sim->replication.hosts[i];
        /* An old primary may serve until the faults stop, and always does in a control of the topology. */
        if (host->follows != NULL ||
            (sim->plan.control <= CONTROL_UNPROTECTED && dice_chance(&sim->dice, 80)))
            agenda_set(&sim->agenda, &host->repoint, sim->now + reaction_time(sim));
    }
    for (int i = 0; i < sim->plan.processes; i++)
        process_discover_primary(sim, &sim->processes[i], reaction_time(sim));
}

/* A cluster node that restarts as a replica, and never starts to replicate, keeps the ID of its snapshot. */
static void restart_and_promote(struct sim *sim, struct host *host)
{
    (void)crash(sim, host);
    boot(sim, host);
    NOTE(sim, "s%d: keeps its replication ID", host->index);
    host->node.is_primary = true;
    /* This is the worst case, because creating a backlog for the first replica would change the ID. */
    host->node.has_backlog = true;
    bool term_has_same_id = host->node.term.of.id == host->node.is.id;
    sim->seen[SEEN_SAME_ID] |= term_has_same_id;
}

static void make_primary(struct sim *sim, struct host *host)
{
    /* REPLICAOF NO ONE changes nothing on a primary. */
    if (host->follows == NULL && !plan_is_legacy(&sim->plan)) {
        sim->seen[SEEN_REINSTATED] = true;
        return;
    }
    replication_disconnect(sim, host);
    replication_drop_replicas(sim, host);
    if (host->follows != NULL && occurs(sim, CONTROL_SAME_ID, 15))
        restart_and_promote(sim, host);
    else
        node_promote(&host->node, replication_new_id(sim));
    host->follows = NULL;
    if (dice_chance(&sim->dice, 20))
        skew_expiries(sim, host);
    if (dice_chance(&sim->dice, 20)) /* Freeing the backlog erases the trace of the promotion. */
        free_backlog(sim, host);
}

static struct host *any_other_host(struct sim *sim)
{
    int nodes = sim->plan.nodes, primary = sim->replication.primary->index;
    return &sim->replication.hosts[(primary + 1 + dice_below(&sim->dice, nodes - 1)) % nodes];
}

/* The new primary has only a backup for over a grace period, while the replicas and one process stay
 * behind. */
static bool split_with_backup(struct sim *sim, const struct host *old)
{
    arl_ns duration = dice_between(&sim->dice, sim->plan.grace, 2 * sim->plan.grace);
    sim->latest_primary = sim->replication.primary->index;
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &sim->replication.hosts[i];
        agenda_set(&sim->agenda, &host->repoint, sim->now + (host == old ? 2 * duration : duration));
    }
    for (int i = 0; i < sim->plan.processes; i++)
        process_discover_primary(sim, &sim->processes[i], i == 0 ? 2 * duration : 0);
    return begin_backup(sim, sim->replication.primary);
}

static bool replace_primary(struct sim *sim, struct host *host)
{
    struct host *old = sim->replication.primary;
    if (!host->up)
        boot(sim, host);
    NOTE(sim, "s%d: is promoted in place of s%d", host->index, old->index);
    make_primary(sim, host);
    sim->replication.primary = host;
    old->was_replaced = true;
    coverage_new_primary(sim, SEEN_PROMOTION);
    if (allows_two_primaries(&sim->plan) && occurs(sim, CONTROL_BACKUP, 10))
        return split_with_backup(sim, old);
    if (!allows_two_primaries(&sim->plan)) {
        if (dice_chance(&sim->dice, 60))
            (void)crash(sim, old);
        else if (dice_chance(&sim->dice, 50)) /* It fails back while the old term is still recorded. */
            agenda_set(&sim->agenda, &old->fail_back,
                       sim->now + dice_between(&sim->dice, 0, sim->plan.grace / 20));
        follow_primary(sim, old);
    } else if (dice_chance(&sim->dice, 20)) {
        (void)crash(sim, old);
    } else if (dice_chance(&sim->dice, 40)) {
        partition(sim, old);
    }
    announce_primary(sim);
    return true;
}

static bool promote(struct sim *sim)
{
    return sim->plan.nodes == 1 ? crash(sim, sim->replication.primary)
                                : replace_primary(sim, any_other_host(sim));
}

static void on_fail_back(struct sim *sim, struct alarm *alarm)
{
    struct host *host = ALARM_OF(alarm, struct host, fail_back);
    if (!sim->ending && host != sim->replication.primary)
        (void)replace_primary(sim, host);
    replication_pump(sim);
}

static void misdirect(struct sim *sim, struct process *process, const struct host *host, arl_ns duration)
{
    process->primary = host->index;
    NOTE(sim, "p%d: is given the address of s%d", process->index, process->primary);
    process_disconnect(sim, process);
    process_discover_primary(sim, process, duration);
}

static struct host *any_former_primary(struct sim *sim)
{
    int first = dice_below(&sim->dice, sim->plan.nodes);
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &sim->replication.hosts[(first + i) % sim->plan.nodes];
        if (host->was_replaced && host != sim->replication.primary)
            return host;
    }
    return NULL;
}

/* Models outdated configuration files. A former primary starts as a primary, and the replicas follow it
 * for long enough that it grants locks. If it still is a primary, it may skip the restart. */
static bool stray(struct sim *sim, struct process *process)
{
    struct host *former = any_former_primary(sim);
    if (!allows_two_primaries(&sim->plan) || !allows(&sim->plan, CONTROL_STRAY_REPLICA))
        return false;
    if (former == NULL)
        return promote(sim);
    arl_ns duration = dice_between(&sim->dice, sim->plan.grace, 3 * sim->plan.grace);
    bool restarts = former->follows != NULL || !former->up || occurs(sim, CONTROL_STRAY_REPLICA, 50);
    if (restarts) {
        (void)crash(sim, former);
        former->follows = NULL;
        boot(sim, former);
    }
    agenda_unset(&sim->agenda, &former->repoint);
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &sim->replication.hosts[i];
        if (host->follows == NULL)
            continue;
        follow(sim, host, former);
        host->has_strayed = restarts;
        agenda_set(&sim->agenda, &host->repoint, sim->now + duration);
    }
    misdirect(sim, process, former, duration + reaction_time(sim));
    return true;
}

static bool run_other_term(struct sim *sim, struct host *host)
{
    const struct server_command term = {
        .verb = ARL_TERM, .with_text = true, .replicas = dice_below(&sim->dice, 3)};
    int64_t written;
    if (!host->up || plan_is_legacy(&sim->plan))
        return false;
    NOTE(sim, "s%d: another client's TERM with replicas=%d", host->index, term.replicas);
    server_advance(&host->node.server, sim->now);
    (void)node_execute(&host->node, &term, &written);
    sim->seen[SEEN_OTHER_TERM] |= term.replicas != sim->plan.replicas;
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
    case FAULT_STRAY:
        return stray(sim, process);
    case FAULT_BACKUP:
        return begin_backup(sim, host);
    case FAULT_OTHER_TERM:
        return run_other_term(sim, host);
    default:
        host = any_host(sim);
        misdirect(sim, process, host, reaction_time(sim));
        return true;
    }
}

/* Leaves a lease to the other threads, which chance alone would seldom do during a failover. */
static void block_holder(struct sim *sim)
{
    const struct task *holder = judge_valid_holder(sim, sim->records[0].holder);
    if (holder == NULL)
        return;
    arl_ns duration = dice_between(&sim->dice, 0, 3 * sim->plan.grace);
    if (dice_chance(&sim->dice, 40))
        process_keep_gil(sim, holder->process, duration);
    else
        process_stall(sim, holder->process, duration);
}

bool failover_inject(struct sim *sim, struct process *process, enum fault_kind kind)
{
    bool happened = inject(sim, process, kind);
    if (dice_chance(&sim->dice, 16))
        block_holder(sim);
    replication_pump(sim);
    return happened;
}

/* ---- beginning and end ---- */

static void on_snapshot(struct sim *sim, struct alarm *alarm)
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
        sim->replication.hosts[i].boot = (struct alarm){.fire = on_boot};
        sim->replication.hosts[i].repoint = (struct alarm){.fire = on_repoint};
        sim->replication.hosts[i].backup = (struct alarm){.fire = on_backup};
        sim->replication.hosts[i].fail_back = (struct alarm){.fire = on_fail_back};
    }
    sim->faults.copy.fire = on_snapshot;
}

void failover_stop(struct sim *sim)
{
    for (int i = 0; i < sim->plan.nodes; i++) {
        struct host *host = &sim->replication.hosts[i];
        host->partitioned_until = 0;
        host->lag = arl_ns_min(host->lag, ARL_MS);
        host->node.server.fails_after = -1;
        agenda_unset(&sim->agenda, &host->transfer); /* replication_pump sets it again. */
        if (!host->up)
            boot(sim, host);
        follow_primary(sim, host);
    }
    replication_pump(sim);
}
