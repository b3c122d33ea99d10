#include "sim.h"

bool address_is_cut_off(const struct sim *sim, const struct process *process)
{
    return process->address.cut_off_until > sim->now;
}

static bool is_cut_off_by(const struct sim *sim, const struct process *process, enum cut_off cause)
{
    return address_is_cut_off(sim, process) && process->address.cut_off == cause;
}

/* ---- lookups ---- */

/* The answer needs the GIL, but not the loop. */
static void on_answer(struct sim *sim, struct alarm *alarm)
{
    const struct lookup *lookup = ALARM_OF(alarm, struct lookup, answer);
    struct process *process = lookup->process;
    if (process_defers(sim, process, alarm, OWNER_WATCHDOG))
        return;
    NOTE(sim, "p%d: its lookup %d leads to %s server", process->index, lookup->order,
         lookup->same_server ? "the same" : "another");
    judge_lookup_answered(sim, process, lookup->order, lookup->same_server);
    arl_lookup_answered(process->engine, lookup->number, lookup->same_server, process_now(process));
}

static struct lookup *unused_lookup(struct address *address)
{
    for (int i = 0; i < LOOKUPS_MAX; i++) {
        if (!alarm_is_set(&address->lookups[i].answer))
            return &address->lookups[i];
    }
    return NULL;
}

void address_look_up(struct sim *sim, struct process *process, enum owner thread)
{
    struct lookup *lookup = unused_lookup(&process->address);
    if (!process_runs_current(process) || lookup == NULL)
        return;
    int server = thread == OWNER_LOOP || sim->plan.failover ? process->primary : sim->latest_primary;
    bool names_another =
        is_cut_off_by(sim, process, CUT_OFF_MOVED) || is_cut_off_by(sim, process, CUT_OFF_ROTATED);
    lookup->same_server = server == process->address.server && !names_another;
    lookup->order = judge_lookup_began(sim, process, thread == OWNER_LOOP);
    lookup->number = arl_lookup_began(process->engine, thread == OWNER_LOOP, process_now(process));
    NOTE(sim, "p%d: its %s begins lookup %d", process->index, thread == OWNER_LOOP ? "loop" : "watchdog",
         lookup->order);
    /* Some answers are so late that later lookups and connections overtake them. */
    arl_ns longest = dice_chance(&sim->dice, 20) ? sim->plan.ttl : sim->plan.connect_time;
    if (!is_cut_off_by(sim, process, CUT_OFF_SILENT))
        agenda_set(&sim->agenda, &lookup->answer, sim->now + dice_between(&sim->dice, 0, longest));
}

static void on_attempt(struct sim *sim, struct alarm *alarm)
{
    struct process *process = ALARM_OF(alarm, struct process, address.attempt);
    if (process_defers(sim, process, alarm, OWNER_LOOP) || process->conn != NULL)
        return;
    address_look_up(sim, process, OWNER_LOOP);
    if (process_runs_current(process) && process->address.sentinel_replies &&
        address_is_cut_off(sim, process)) {
        judge_sentinel_replied(sim, process);
        arl_sentinel_replied(process->engine, process_now(process));
    }
}

void address_attempt_at(struct sim *sim, struct process *process, arl_ns at)
{
    agenda_set(&sim->agenda, &process->address.attempt, at);
}

/* ---- faults ---- */

/* A series of calls lets connection attempts time out, and so it does with lookups although a sentinel replies. */
static bool makes_calls(const struct sim *sim, const struct process *process)
{
    return is_cut_off_by(sim, process, CUT_OFF_BUSY) ||
           (is_cut_off_by(sim, process, CUT_OFF_SILENT) && process->address.sentinel_replies);
}

/* The watchdog thread looks the name up while the loop is blocked, and the next call may need a rescue. */
static void stall_again(struct sim *sim, struct process *process)
{
    const arl_ns ttl = sim->plan.ttl;
    if (dice_chance(&sim->dice, 50))
        process_stall(sim, process, dice_between(&sim->dice, ttl / 4, ttl * 2 / 3));
    else
        process_keep_gil(sim, process, dice_between(&sim->dice, ttl / 2, ttl * 3 / 2));
    agenda_set(&sim->agenda, &process->address.call,
               process->stalled_until + dice_between(&sim->dice, 1, ttl));
}

static void on_call(struct sim *sim, struct alarm *alarm)
{
    struct process *process = ALARM_OF(alarm, struct process, address.call);
    if (is_cut_off_by(sim, process, CUT_OFF_ROTATED))
        stall_again(sim, process);
    if (!makes_calls(sim, process))
        return;
    process_keep_gil(sim, process, dice_between(&sim->dice, sim->plan.ttl / 10, sim->plan.ttl / 2));
    agenda_set(&sim->agenda, alarm, process->stalled_until + dice_between(&sim->dice, 1, ARL_MS));
}

/* The calls are the work of the process's holders, so these do not release before the last one. */
static void begin_calls(struct sim *sim, struct process *process)
{
    for (int i = 0; i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        if (task->stage == STAGE_HELD)
            task->hold_until = arl_ns_max(task->hold_until, process->address.cut_off_until);
    }
    agenda_set(&sim->agenda, &process->address.call, sim->now);
}

void address_cut_off(struct sim *sim, struct process *process)
{
    static const char *const effects[CUT_OFFS] = {"its address moves", "its lookups get no answer",
                                                  "its calls make connection attempts time out",
                                                  "its name lists other addresses, but its connection stays"};
    struct address *address = &process->address;
    const arl_ns duration = plan_stall(&sim->plan, &sim->dice);
    address->cut_off = (enum cut_off)dice_below(&sim->dice, CUT_OFFS);
    address->cut_off_until = sim->now + duration;
    address->sentinel_replies = dice_chance(&sim->dice, 30);
    NOTE(sim, "p%d: %s, for %lld ms", process->index, effects[address->cut_off],
         (long long)(duration / ARL_MS));
    process_disturb(process, address->cut_off_until);
    process->watchdog.hindered = true;
    const bool keeps_connection = address->cut_off == CUT_OFF_ROTATED;
    if (makes_calls(sim, process) || keeps_connection)
        begin_calls(sim, process);
    else if (dice_chance(&sim->dice, 25))
        process_stall(sim, process, plan_stall(&sim->plan, &sim->dice));
    else if (dice_chance(&sim->dice, 25))
        process_keep_gil(sim, process, plan_stall(&sim->plan, &sim->dice));
    (void)watchdog_disconnect(sim, process);
    if (!keeps_connection && dice_chance(&sim->dice, 80))
        process_disconnect(sim, process);
}

/* ---- start and exit ---- */

void address_start(struct process *process)
{
    process->address = (struct address){.attempt.fire = on_attempt, .call.fire = on_call};
    for (int i = 0; i < LOOKUPS_MAX; i++)
        process->address.lookups[i] = (struct lookup){.answer.fire = on_answer, .process = process};
}

void address_stop(struct sim *sim, struct process *process)
{
    agenda_unset(&sim->agenda, &process->address.attempt);
    agenda_unset(&sim->agenda, &process->address.call);
    for (int i = 0; i < LOOKUPS_MAX; i++)
        agenda_unset(&sim->agenda, &process->address.lookups[i].answer);
}
