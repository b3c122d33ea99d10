#include "sim.h"

#include <string.h>

void watchdog_arm(struct sim *sim, struct process *process)
{
    struct watchdog *watchdog = &process->watchdog;
    /* The thread checks once it has connected. */
    if (alarm_is_set(&watchdog->connect))
        return;
    arl_ns due = process->core->overdue(process->engine, process_now(process), NULL);
    if (due == watchdog->due_at && alarm_is_set(&watchdog->check))
        return;
    watchdog->due_at = due;
    arl_ns at = clock_reaches(&process->clock, due);
    if (at != ARL_NEVER)
        at = arl_ns_max(at, sim->now) + dice_between(&sim->dice, 0, ARL_MS);
    agenda_set(&sim->agenda, &watchdog->check, at);
}

static void close_connection(struct sim *sim, struct process *process)
{
    net_close(sim, process->watchdog.conn);
    process->watchdog.conn = NULL;
    process->watchdog.reply_count = 0;
}

struct message watchdog_message_of(const struct sim *sim, const struct arl_command *command)
{
    struct message message = {.local_at = command->sent_at};
    message.command = (struct server_command){.verb = (uint8_t)command->verb,
                                              .key = sim_key_of(command),
                                              .with_text = true,
                                              .serves_queue = uuid_serves_queue(command->token),
                                              .token = ledger_find(sim, command->token),
                                              .ttl = command->ttl};
    return message;
}

static void renew(struct sim *sim, struct process *process, const struct arl_command *command)
{
    const struct message message = watchdog_message_of(sim, command);
    NOTE(sim, "p%d: its watchdog renews k%d token %u", process->index, message.command.key,
         message.command.token);
    judge_watchdog(sim, process, &message.command);
    judge_limit_written(sim, &message.command, true);
    net_write(sim, process->watchdog.conn, &message);
    sim->watchdog_renewals++;
}

static void renew_overdue(struct sim *sim, struct process *process, arl_ns now)
{
    struct arl_command command;
    int count = 0;
    for (; process->core->overdue(process->engine, now, &command) <= now; count++)
        renew(sim, process, &command);
    if (count == 0 || !plan_protects(&sim->plan))
        return;
    arl_ns timeout = arl_ns_max(sim->plan.grace / 10, arl_replica_timeout(process->engine));
    struct message barrier = {
        .command = {.verb = ARL_WAIT, .with_text = true, .ttl = timeout, .replicas = (int)command.replicas}};
    if (command.replicas > 0)
        net_write(sim, process->watchdog.conn, &barrier);
    barrier.command.verb = ARL_TERM;
    net_write(sim, process->watchdog.conn, &barrier);
}

static void on_check(struct sim *sim, struct alarm *alarm)
{
    struct process *process = ALARM_OF(alarm, struct process, watchdog.check);
    struct watchdog *watchdog = &process->watchdog;
    arl_ns now = process_now(process);
    if (process->engine == NULL || process_defers(sim, process, alarm, OWNER_WATCHDOG))
        return;
    if (watchdog->conn != NULL) {
        renew_overdue(sim, process, now);
    } else if (process->core->overdue(process->engine, now, NULL) <= now) {
        arl_ns takes = dice_between(&sim->dice, 0, sim->plan.connect_time);
        arl_ns ttl = sim->plan.short_limits ? MIN_TTL : sim->plan.ttl;
        watchdog->hindered |= takes > ttl / 20 || process->unreachable_until > sim->now;
        address_look_up(sim, process, OWNER_WATCHDOG);
        agenda_set(&sim->agenda, &watchdog->connect, sim->now + takes);
        return;
    }
    watchdog_arm(sim, process);
}

static void on_connect(struct sim *sim, struct alarm *alarm)
{
    struct process *process = ALARM_OF(alarm, struct process, watchdog.connect);
    if (process->engine == NULL || process_defers(sim, process, alarm, OWNER_WATCHDOG))
        return;
    if (process->unreachable_until > sim->now || address_is_cut_off(sim, process)) {
        process->watchdog.hindered = true;
        if (dice_chance(&sim->dice, 10)) /* The real thread looks the address up for each attempt. */
            address_look_up(sim, process, OWNER_WATCHDOG);
        agenda_set(&sim->agenda, alarm, sim->now + 20 * ARL_MS);
        return;
    }
    process->watchdog.conn = net_open(sim, OWNER_WATCHDOG, process, NULL, 0, false);
    agenda_set(&sim->agenda, &process->watchdog.check, sim->now);
}

struct arl_command watchdog_command_of(struct sim *sim, const struct message *message,
                                       uint8_t id[ARL_TOKEN_SIZE])
{
    const struct token *token = ledger_token(&sim->ledger, message->command.token);
    memcpy(id, token->id, ARL_TOKEN_SIZE);
    return (struct arl_command){.verb = (enum arl_verb)message->command.verb,
                                .key = sim->key_names[message->command.key],
                                .key_length = sim->plan.key_length,
                                .token = id,
                                .ttl = message->command.ttl,
                                .sent_at = message->local_at};
}

static void report(struct sim *sim, struct process *process, const struct message *message,
                   const struct arl_barrier_replies *barrier)
{
    uint8_t id[ARL_TOKEN_SIZE];
    const struct arl_command command = watchdog_command_of(sim, message, id);
    judge_rescue_watchdog_reply(sim, process, message->command.token);
    process->core->renewed(process->engine, &command, message->answer.outcome, message->answer.value, barrier,
                           process_now(process));
    judge_renewed(sim, process, message);
    judge_loss_is_final(sim, process, message);
    judge_still_watched(sim, process, message->command.token);
}

/* With protection, a batch is reported when its TERM is answered. Returns false until then. */
static bool collect(struct sim *sim, struct process *process, const struct message *message)
{
    struct watchdog *watchdog = &process->watchdog;
    bool answered = message->answer.outcome == ARL_EXECUTED;
    if (message->command.verb == ARL_WAIT)
        watchdog->acknowledged = answered ? message->answer.value : 0;
    else if (message->command.verb != ARL_TERM)
        watchdog->replies[watchdog->reply_count++] = *message;
    if (message->command.verb != ARL_TERM)
        return false;
    const struct arl_barrier_replies barrier = {watchdog->acknowledged, message->answer.value};
    for (int i = 0; i < watchdog->reply_count; i++)
        report(sim, process, &watchdog->replies[i], answered ? &barrier : NULL);
    watchdog->reply_count = 0;
    return true;
}

void watchdog_reply(struct sim *sim, struct process *process, const struct message *message)
{
    NOTE(sim, "p%d: its watchdog reads %s %lld, k%d token %u", process->index,
         judge_outcome_name(message->answer.outcome), (long long)message->answer.value, message->command.key,
         message->command.token);
    process->watchdog.hindered |= message->answer.outcome != ARL_EXECUTED;
    if (!plan_protects(&sim->plan))
        report(sim, process, message, NULL);
    else if (!collect(sim, process, message))
        return;
    judge_settled(sim, process);
    if (process_inactive_until(process) <= sim->now && arl_link_alone(&process->watchdog.conn->commands))
        close_connection(sim, process);
    watchdog_arm(sim, process);
}

bool watchdog_disconnect(struct sim *sim, struct process *process)
{
    if (process->watchdog.conn == NULL)
        return false;
    process->watchdog.hindered = true;
    close_connection(sim, process);
    watchdog_arm(sim, process);
    return true;
}

void watchdog_stop(struct sim *sim, struct process *process)
{
    if (process->watchdog.conn != NULL)
        close_connection(sim, process);
    agenda_unset(&sim->agenda, &process->watchdog.check);
    agenda_unset(&sim->agenda, &process->watchdog.connect);
}

void watchdog_start(struct process *process)
{
    memset(&process->watchdog, 0, sizeof(process->watchdog));
    process->watchdog.check.fire = on_check;
    process->watchdog.connect.fire = on_connect;
}
