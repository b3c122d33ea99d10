#include "net.h"

#include <stdio.h>
#include <stdlib.h>

#include "sim.h"

enum lane { LANE_COMMANDS, LANE_REPLIES, LANE_PUSHES };

static void on_command_arrival(struct sim *sim, struct alarm *alarm);
static void recycle_if_unused(struct sim *sim, struct conn *conn);
static void on_answer_arrival(struct sim *sim, struct alarm *alarm);

bool net_is_positive(int verb, int64_t value)
{
    if (server_verb_queues(verb))
        return value == ARL_QUEUE_OURS;
    return (verb == ARL_TRY || verb == ARL_RENEW || verb == ARL_CHECK) && value >= ARL_KEY_OURS;
}

/* ---- messages ---- */

static struct message *new_message(struct sim *sim)
{
    struct arl_link *link = arl_list_pop(&sim->net.spare);
    struct message *message = link != NULL ? ARL_OF(link, struct message, link) : malloc(sizeof(*message));
    if (message == NULL) {
        fprintf(stderr, "out of memory\n");
        exit(2);
    }
    return message;
}

static void free_message(struct sim *sim, struct message *message)
{
    agenda_unset(&sim->agenda, &message->alarm);
    arl_link_remove(&message->link);
    arl_list_push(&sim->net.spare, &message->link);
}

static void drop_all(struct sim *sim, struct arl_link *list)
{
    struct arl_link *link;
    while ((link = arl_list_first(list)) != NULL)
        free_message(sim, ARL_OF(link, struct message, link));
}

static struct arl_link *lane_of(struct conn *conn, enum lane lane)
{
    return lane == LANE_COMMANDS ? &conn->commands : lane == LANE_REPLIES ? &conn->replies : &conn->pushes;
}

/* Sends the message with a random delay. Except through a relay, it arrives after the earlier ones in its
 * lane. */
static void transmit(struct sim *sim, struct conn *conn, struct message *message, enum lane lane)
{
    arl_ns delay = sim->ending && !sim->plan.short_limits ? dice_between(&sim->dice, 0, sim->plan.ttl / 100)
                                                          : plan_delay(&sim->plan, &sim->dice);
    arl_ns at = conn->relays ? sim->now + delay : arl_ns_max(sim->now + delay, conn->last[lane]);
    if (lane == LANE_COMMANDS && conn->process != NULL && conn->process->slow_link_until > sim->now)
        at = arl_ns_max(at, conn->last[lane]) + conn->process->transfer_time;
    conn->last[lane] = at;
    message->arrives_at = conn->silent ? ARL_NEVER : at;
    message->alarm.fire = lane == LANE_COMMANDS ? on_command_arrival : on_answer_arrival;
    arl_list_push(lane_of(conn, lane), &message->link);
    agenda_set(&sim->agenda, &message->alarm, message->arrives_at);
    judge_delay(sim, conn, at - sim->now);
}

/* ---- to the server ---- */

static bool key_is_busy(const struct conn *conn, int key)
{
    const struct arl_link *lists[] = {&conn->commands, &conn->replies};
    for (int i = 0; i < 2; i++) {
        for (const struct arl_link *link = lists[i]->next; link != lists[i]; link = link->next) {
            if (ARL_OF(link, struct message, link)->command.key == key)
                return true;
        }
    }
    return false;
}

void net_write(struct sim *sim, struct conn *conn, const struct message *written)
{
    struct message *message = new_message(sim);
    *message = *written;
    message->conn = conn;
    message->sent_at = sim->now;
    message->alarm = (struct alarm){0};
    arl_link_init(&message->link);
    if (conn->relays && key_is_busy(conn, message->command.key))
        arl_list_push(&conn->held_back, &message->link);
    else
        transmit(sim, conn, message, LANE_COMMANDS);
}

/* Returns the message that arrives when this alarm fires. Postponed alarms can fire out of order, so this
 * is the first message in the lane. Only a relay delivers the alarm's own message. */
static struct message *arrived(struct conn *conn, struct alarm *alarm, enum lane lane)
{
    struct message *message = ALARM_OF(alarm, struct message, alarm);
    if (!conn->relays)
        message = ARL_OF(lane_of(conn, lane)->next, struct message, link);
    return message;
}

/* Drops a command that has reached a crashed server. Once the server runs again, it resets the connection.
 * The owner does the same when a redirected command fails, because the engine has no timeout for such a
 * command. */
static void lose_command(struct sim *sim, struct conn *conn, struct message *message)
{
    bool redirected = message->redirected;
    free_message(sim, message);
    if (!conn->open)
        recycle_if_unused(sim, conn);
    else if (conn->owner == OWNER_WATCHDOG)
        (void)watchdog_disconnect(sim, conn->process);
    else if (conn->owner == OWNER_RESCUE)
        (void)rescue_disconnect(sim, conn->process);
    else if (sim->replication.hosts[conn->primary].up || redirected)
        process_disconnect(sim, conn->process);
}

/* Executes the next command of a connection and sends its reply, unless the server is paused, a WAIT still
 * blocks, or the server has crashed. A relay may send the command a second time instead of replying. */
static void on_command_arrival(struct sim *sim, struct alarm *alarm)
{
    struct conn *conn = ALARM_OF(alarm, struct message, alarm)->conn;
    if (sim->silent_until > sim->now) {
        agenda_set(&sim->agenda, alarm, sim->silent_until);
        return;
    }
    struct message *message = arrived(conn, alarm, LANE_COMMANDS);
    bool dead = sim->plan.failover && replication_is_dead(sim, conn);
    if (sim->plan.failover && !dead && replication_blocks(sim, conn, &message->command)) {
        agenda_set(&sim->agenda, alarm, conn->wait_until);
        return;
    }
    conn->wait_until = 0;
    /* The alarm belongs to a later message, which takes over the time of the one that is handled now. */
    if (&message->alarm != alarm) {
        agenda_set(&sim->agenda, alarm, message->alarm.at);
        agenda_unset(&sim->agenda, &message->alarm);
    }
    if (dead) {
        lose_command(sim, conn, message);
        return;
    }
    message->answer = sim_execute(sim, conn, message);
    arl_link_remove(&message->link);
    if (!conn->open) {
        free_message(sim, message);
        recycle_if_unused(sim, conn);
    } else if (conn->relays && !message->repeated && !sim->ending && dice_chance(&sim->dice, 20)) {
        message->repeated = true;
        transmit(sim, conn, message, LANE_COMMANDS);
    } else {
        transmit(sim, conn, message, LANE_REPLIES);
        fault_stage(sim, conn, FAULT_EXECUTED, message->command.verb);
    }
}

static void wake(struct sim *sim, struct conn *conn)
{
    ARL_EACH (struct message, message, &conn->commands) {
        if (message->arrives_at <= sim->now)
            agenda_set(&sim->agenda, &message->alarm, sim->now);
    }
}

void net_wake_server(struct sim *sim)
{
    ARL_EACH (struct conn, conn, &sim->net.conns)
        wake(sim, conn);
}

void net_wake_waits(struct sim *sim)
{
    ARL_EACH (struct conn, conn, &sim->net.conns) {
        if (conn->wait_until != 0)
            wake(sim, conn);
    }
}

/* ---- from the server ---- */

static void deliver(struct sim *sim, struct conn *conn, struct message *message, bool is_push)
{
    const struct message copy = *message;
    free_message(sim, message);
    if (is_push) {
        process_push(sim, conn->process, copy.command.key, copy.command.token);
        return;
    }
    for (struct arl_link *link = conn->held_back.next; link != &conn->held_back; link = link->next) {
        struct message *next = ARL_OF(link, struct message, link);
        if (next->command.key == copy.command.key) {
            arl_link_remove(link);
            transmit(sim, conn, next, LANE_COMMANDS);
            break;
        }
    }
    if (conn->owner == OWNER_LOOP)
        process_reply(sim, conn->process, &copy);
    else if (conn->owner == OWNER_WATCHDOG)
        watchdog_reply(sim, conn->process, &copy);
    else if (conn->owner == OWNER_RESCUE)
        rescue_reply(sim, conn->process, &copy);
    else
        poller_reply(sim, conn->poller, &copy);
}

static void on_answer_arrival(struct sim *sim, struct alarm *alarm)
{
    struct message *message = ALARM_OF(alarm, struct message, alarm);
    struct conn *conn = message->conn;
    if (conn->process != NULL && process_defers(sim, conn->process, alarm, conn->owner))
        return;
    bool is_push = message->is_push;
    struct message *first = arrived(conn, alarm, is_push ? LANE_PUSHES : LANE_REPLIES);
    if (first != message) {
        agenda_set(&sim->agenda, alarm, first->alarm.at);
        agenda_unset(&sim->agenda, &first->alarm);
    }
    deliver(sim, conn, first, is_push);
}

void net_push(struct sim *sim, uint64_t channel, int key, uint32_t token)
{
    for (struct arl_link *link = sim->net.conns.next; link != &sim->net.conns; link = link->next) {
        struct conn *conn = ARL_OF(link, struct conn, link);
        if (conn->channel != channel || !conn->open)
            continue;
        int copies = sim->ending || !dice_chance(&sim->dice, 10) ? 1 : dice_below(&sim->dice, 3);
        for (int i = 0; i < copies; i++) {
            struct message *message = new_message(sim);
            *message = (struct message){.conn = conn, .is_push = true};
            message->command.key = (uint8_t)key;
            message->command.token = token;
            arl_link_init(&message->link);
            transmit(sim, conn, message, LANE_PUSHES);
        }
        if (copies == 0)
            sim_disturb_key(sim, key);
    }
}

void net_deliver_arrived(struct sim *sim, struct conn *conn)
{
    for (int i = 0; i < 2; i++) {
        struct arl_link *list = i == 0 ? &conn->replies : &conn->pushes, *first;
        while (conn->open && (first = arl_list_first(list)) != NULL &&
               ARL_OF(first, struct message, link)->arrives_at <= sim->now)
            deliver(sim, conn, ARL_OF(first, struct message, link), i == 1);
    }
}

/* ---- opening and closing ---- */

/* Makes a closed connection reusable once its commands have arrived and the server has noticed the
 * disconnect. */
static void recycle_if_unused(struct sim *sim, struct conn *conn)
{
    if (conn->open || !arl_link_alone(&conn->commands) || alarm_is_set(&conn->close_noticed))
        return;
    arl_link_remove(&conn->link);
    arl_list_push(&sim->net.closed, &conn->link);
}

static void on_close_noticed(struct sim *sim, struct alarm *alarm)
{
    struct conn *conn = ALARM_OF(alarm, struct conn, close_noticed);
    server_subscribe(sim_server_of(sim, conn), conn->channel, false);
    recycle_if_unused(sim, conn);
}

struct conn *net_open(struct sim *sim, enum owner owner, struct process *process, struct poller *poller,
                      uint64_t channel, bool relays)
{
    struct arl_link *used = arl_list_pop(&sim->net.closed);
    struct conn *conn = used != NULL ? ARL_OF(used, struct conn, link) : malloc(sizeof(*conn));
    if (conn == NULL) {
        fprintf(stderr, "out of memory\n");
        exit(2);
    }
    *conn = (struct conn){.owner = owner,
                          .process = process,
                          .poller = poller,
                          .channel = channel,
                          .primary = owner == OWNER_LOOP ? process->primary : sim->latest_primary,
                          .relays = relays,
                          .open = true,
                          .close_noticed.fire = on_close_noticed};
    if (owner == OWNER_RESCUE)
        conn->primary = process->address.server;
    if (sim->plan.failover) {
        /* The watchdog thread often uses the same address as the loop, which may be outdated. */
        if (owner == OWNER_WATCHDOG && dice_chance(&sim->dice, 70))
            conn->primary = process->primary;
        const struct host *host = &sim->replication.hosts[conn->primary];
        conn->crashes = host->up ? host->crashes : -1;
    }
    arl_link_init(&conn->link);
    arl_link_init(&conn->held_back);
    arl_link_init(&conn->commands);
    arl_link_init(&conn->replies);
    arl_link_init(&conn->pushes);
    arl_list_push(&sim->net.conns, &conn->link);
    if (channel != 0)
        server_subscribe(sim_server_of(sim, conn), channel, true);
    return conn;
}

/* Draws how late the data of a closed connection arrives: soon, within 4 TTLs, or never, each in a third
 * of cases. */
static arl_ns lateness(struct sim *sim)
{
    switch (dice_below(&sim->dice, 3)) {
    case 0:
        return dice_between(&sim->dice, 0, ARL_SECOND / 2);
    case 1:
        return dice_between(&sim->dice, 0, 4 * sim->plan.ttl);
    }
    return ARL_NEVER;
}

void net_close(struct sim *sim, struct conn *conn)
{
    arl_ns late = lateness(sim), at = sim->now;
    int kept = late == ARL_NEVER ? 0 : dice_chance(&sim->dice, 50) ? ENTRIES_MAX : dice_below(&sim->dice, 4);
    struct arl_link *next;
    conn->open = false;
    drop_all(sim, &conn->held_back);
    drop_all(sim, &conn->replies);
    drop_all(sim, &conn->pushes);
    for (struct arl_link *link = conn->commands.next; link != &conn->commands; link = next) {
        struct message *message = ARL_OF(link, struct message, link);
        next = link->next;
        if (kept-- <= 0) {
            free_message(sim, message);
            continue;
        }
        at = dice_between(&sim->dice, at, sim->now + late);
        message->arrives_at = at;
        agenda_set(&sim->agenda, &message->alarm, at);
    }
    conn->closed_at = sim->now;
    conn->last_arrival_at = at;
    if (conn->channel != 0)
        agenda_set(&sim->agenda, &conn->close_noticed,
                   sim->now + (dice_chance(&sim->dice, 70) ? dice_between(&sim->dice, 0, 5 * ARL_MS)
                                                           : dice_between(&sim->dice, 0, 4 * sim->plan.ttl)));
    if (conn->process != NULL)
        judge_closed(sim, conn);
    recycle_if_unused(sim, conn);
}

void net_make_unresponsive(struct sim *sim, struct conn *conn)
{
    struct arl_link *lists[] = {&conn->commands, &conn->replies, &conn->pushes};
    conn->silent = true;
    for (int i = 0; i < 3; i++) {
        for (struct arl_link *link = lists[i]->next; link != lists[i]; link = link->next) {
            struct message *message = ARL_OF(link, struct message, link);
            message->arrives_at = ARL_NEVER;
            agenda_unset(&sim->agenda, &message->alarm);
        }
    }
}

void net_delay_replies(struct sim *sim, struct conn *conn, arl_ns delay)
{
    conn->last[LANE_REPLIES] += delay;
    ARL_EACH (struct message, message, &conn->replies) {
        message->arrives_at = arl_ns_add(arl_ns_max(message->arrives_at, sim->now), delay);
        agenda_set(&sim->agenda, &message->alarm, message->arrives_at);
    }
}

void net_start(struct sim *sim)
{
    if (sim->net.conns.next == NULL) {
        arl_link_init(&sim->net.conns);
        arl_link_init(&sim->net.closed);
        arl_link_init(&sim->net.spare);
    }
    struct arl_link *link;
    while ((link = arl_list_first(&sim->net.conns)) != NULL) {
        struct conn *conn = ARL_OF(link, struct conn, link);
        drop_all(sim, &conn->held_back);
        drop_all(sim, &conn->commands);
        drop_all(sim, &conn->replies);
        drop_all(sim, &conn->pushes);
        arl_link_remove(link);
        arl_list_push(&sim->net.closed, link);
    }
}

void net_free(struct net *net)
{
    struct arl_link *link;
    while (net->spare.next != NULL && (link = arl_list_pop(&net->spare)) != NULL)
        free(ARL_OF(link, struct message, link));
    while (net->closed.next != NULL && (link = arl_list_pop(&net->closed)) != NULL)
        free(ARL_OF(link, struct conn, link));
}
