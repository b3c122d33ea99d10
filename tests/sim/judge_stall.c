/* judge_stall.c - rule R4: another thread renews a lease only for as long as the loop shows signs of life, and the
 * rescue thread only where the loop's own reconnect would. This file keeps the facts for that rule, from what the
 * process has done. judge_rescue.c, judge_wire.c and judge_liveness.c check the threads against them. */
#include "sim.h"

arl_ns judge_stall_ends_at(const struct task *task)
{
    const struct stall_record *record = &task->process->stall;
    const arl_ns after_stall = arl_ns_add(record->ran_at, task->options.stall_limit);
    const arl_ns after_silence = arl_ns_add(record->searching_since, task->options.stall_limit);
    return arl_ns_min(after_stall, after_silence);
}

bool judge_may_rescue(const struct task *task)
{
    return !task->process->stall.has_moved && process_now(task->process) < judge_stall_ends_at(task);
}

/* Call this before the facts change, because the leases that the rule has excluded until now are owed nothing. */
static void note_exclusions(struct sim *sim, struct process *process)
{
    for (int i = 0; i < sim->plan.tasks; i++) {
        struct task *task = &process->tasks[i];
        if (!judge_may_rescue(task))
            task->rescue.excluded_until = process_now(process);
    }
}

void judge_stall_restart(struct process *process)
{
    process->stall = (struct stall_record){.searching_since = ARL_NEVER};
}

void judge_sign_of_life(struct sim *sim, struct process *process)
{
    note_exclusions(sim, process);
    process->stall.ran_at = process_now(process);
}

void judge_stall_replied(struct sim *sim, struct process *process, const struct message *message)
{
    struct stall_record *record = &process->stall;
    judge_sign_of_life(sim, process);
    bool still_uses_server = message->answer.outcome == ARL_EXECUTED && !message->redirected &&
                             message->local_at > record->answered_at;
    sim->seen[SEEN_MOVE_UNDONE] |= record->has_moved && still_uses_server;
    record->has_moved &= !still_uses_server;
}

int judge_lookup_began(struct sim *sim, struct process *process, bool by_loop)
{
    struct stall_record *record = &process->stall;
    if (by_loop) {
        judge_sign_of_life(sim, process);
        if (record->searching_since == ARL_NEVER)
            record->searching_since = process_now(process);
    }
    return ++record->lookups;
}

void judge_lookup_answered(struct sim *sim, struct process *process, int order, bool same_server)
{
    struct stall_record *record = &process->stall;
    bool outdated = order < record->newest_answer;
    bool contradicts = same_server == record->has_moved;
    sim->seen[SEEN_OUTDATED_LOOKUP] |= outdated && contradicts;
    if (outdated)
        return;
    note_exclusions(sim, process);
    record->newest_answer = order;
    record->answered_at = process_now(process);
    record->has_moved = !same_server;
    record->searching_since = same_server ? ARL_NEVER : record->searching_since;
    if (!same_server)
        sim->seen[process->stalled_until > sim->now ? SEEN_MOVE_IN_STALL : SEEN_MOVE_WHILE_RUNNING] = true;
}

void judge_sentinel_replied(struct sim *sim, struct process *process)
{
    struct stall_record *record = &process->stall;
    note_exclusions(sim, process);
    if (record->searching_since != ARL_NEVER && !record->has_moved)
        record->searching_since = process_now(process);
}

void judge_stall_connected(struct sim *sim, struct process *process)
{
    judge_lookup_answered(sim, process, judge_lookup_began(sim, process, true), true);
}
