#include "sim.h"

#include <string.h>

void standby_arm(struct sim *sim, struct process *process)
{
    struct standby *standby = &process->standby;
    if (standby->connect.place != 0)
        return; /* it checks when that is done */
    arl_ns due = process->core->overdue(process->engine, process_now(process), NULL);
    if (due == standby->due_at && standby->check.place != 0)
        return;
    standby->due_at = due;
    arl_ns at = clock_reaches(&process->clock, due);
    if (at != ARL_NEVER)
        at = arl_ns_max(at, sim->now) + dice_between(&sim->dice, 0, ARL_MS);
    agenda_set(&sim->agenda, &standby->check, at);
}

static void hang_up(struct sim *sim, struct process *process)
{
    net_close(sim, process->standby.conn);
    process->standby.conn = NULL;
    process->standby.reply_count = 0;
}

struct message standby_message_of(const struct sim *sim, const struct arl_command *command)
{
    struct message message = {.local_at = command->sent_at};
    message.command = (struct server_command){.verb = (uint8_t)command->verb,
                                              .key = (uint8_t)(command->key[1] - '0'),
                                              .whole = true,
                                              .serves = command->token[6] >> 4 == 8,
                                              .token = ledger_find(sim, command->token),
                                              .ttl = command->ttl};
    return message;
}

static void renew(struct sim *sim, struct process *process, const struct arl_command *command)
{
    const struct message message = standby_message_of(sim, command);
    NOTE(sim, "p%d: its standby renews k%d token %u", process->index, message.command.key,
         message.command.token);
    judge_standby(sim, process, &message.command);
    judge_limit_written(sim, &message.command, true);
    net_write(sim, process->standby.conn, &message);
    sim->kept++;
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
        .command = {.verb = ARL_WAIT, .whole = true, .ttl = timeout, .replicas = (int)command.replicas}};
    if (command.replicas > 0)
        net_write(sim, process->standby.conn, &barrier);
    barrier.command.verb = ARL_TERM;
    net_write(sim, process->standby.conn, &barrier);
}

static void ring_check(struct sim *sim, struct alarm *alarm)
{
    struct process *process = ALARM_OF(alarm, struct process, standby.check);
    struct standby *standby = &process->standby;
    arl_ns now = process_now(process);
    if (process->engine == NULL || process_defers(sim, process, alarm, OWNER_STANDBY))
        return;
    if (standby->conn != NULL) {
        renew_overdue(sim, process, now);
    } else if (process->core->overdue(process->engine, now, NULL) <= now) {
        arl_ns takes = dice_between(&sim->dice, 0, sim->plan.dial);
        arl_ns ttl = sim->plan.short_limits ? MIN_TTL : sim->plan.ttl;
        standby->hindered |= takes > ttl / 20 || process->no_dial_until > sim->now;
        agenda_set(&sim->agenda, &standby->connect, sim->now + takes);
        return;
    }
    standby_arm(sim, process);
}

static void ring_connect(struct sim *sim, struct alarm *alarm)
{
    struct process *process = ALARM_OF(alarm, struct process, standby.connect);
    if (process->engine == NULL || process_defers(sim, process, alarm, OWNER_STANDBY))
        return;
    if (process->no_dial_until > sim->now) {
        process->standby.hindered = true;
        agenda_set(&sim->agenda, alarm, sim->now + 20 * ARL_MS);
        return;
    }
    process->standby.conn = net_open(sim, OWNER_STANDBY, process, NULL, 0, false);
    agenda_set(&sim->agenda, &process->standby.check, sim->now);
}

struct arl_command standby_command_of(struct sim *sim, const struct message *message,
                                      uint8_t id[ARL_TOKEN_SIZE])
{
    const struct token *token = ledger_token(&sim->ledger, message->command.token);
    memcpy(id, token->id, ARL_TOKEN_SIZE);
    id[6] = (uint8_t)((id[6] & 0x0F) | (message->command.serves ? 0x80 : 0x40));
    id[8] = 0x80 | (id[8] & 0x3F);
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
    const struct arl_command command = standby_command_of(sim, message, id);
    judge_rescue_watchdog_reply(sim, process, message->command.token);
    process->core->renewed(process->engine, &command, message->answer.outcome, message->answer.value, barrier,
                           process_now(process));
    judge_renewed(sim, process, message);
    judge_loss_is_final(sim, process, message);
    judge_still_watched(sim, process, message->command.token);
}

/* With protection, a batch is reported when its TERM is answered. False until then. */
static bool collect(struct sim *sim, struct process *process, const struct message *message)
{
    struct standby *standby = &process->standby;
    bool answered = message->answer.outcome == ARL_EXECUTED;
    if (message->command.verb == ARL_WAIT)
        standby->acknowledged = answered ? message->answer.value : 0;
    else if (message->command.verb != ARL_TERM)
        standby->replies[standby->reply_count++] = *message;
    if (message->command.verb != ARL_TERM)
        return false;
    const struct arl_barrier_replies barrier = {standby->acknowledged, message->answer.value};
    for (int i = 0; i < standby->reply_count; i++)
        report(sim, process, &standby->replies[i], answered ? &barrier : NULL);
    standby->reply_count = 0;
    return true;
}

void standby_reply(struct sim *sim, struct process *process, const struct message *message)
{
    NOTE(sim, "p%d: its standby reads %s %lld, k%d token %u", process->index,
         judge_outcome_name(message->answer.outcome), (long long)message->answer.value, message->command.key,
         message->command.token);
    process->standby.hindered |= message->answer.outcome != ARL_EXECUTED;
    if (!plan_protects(&sim->plan))
        report(sim, process, message, NULL);
    else if (!collect(sim, process, message))
        return;
    judge_settled(sim, process);
    if (process_still_until(process) <= sim->now && arl_link_alone(&process->standby.conn->commands))
        hang_up(sim, process);
    standby_arm(sim, process);
}

bool standby_cut(struct sim *sim, struct process *process)
{
    if (process->standby.conn == NULL)
        return false;
    process->standby.hindered = true;
    hang_up(sim, process);
    standby_arm(sim, process);
    return true;
}

void standby_stop(struct sim *sim, struct process *process)
{
    if (process->standby.conn != NULL)
        hang_up(sim, process);
    agenda_unset(&sim->agenda, &process->standby.check);
    agenda_unset(&sim->agenda, &process->standby.connect);
}

void standby_start(struct process *process)
{
    memset(&process->standby, 0, sizeof(process->standby));
    process->standby.check.ring = ring_check;
    process->standby.connect.ring = ring_connect;
}
