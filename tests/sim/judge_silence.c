/* judge_silence.c - when the server counts as silent (rules 5 and 10). Only a tick times out, never for
 * time in which replies may have been unread, and always once the silence has lasted for the timeout.
 *
 * Earlier releases have no late ticks, and a relay replies in any order: neither is judged. */
#include "sim.h"

#define MIN_RENEWAL_TIMEOUT (200 * ARL_MS)

static bool is_judged(const struct sim *sim, const struct process *process)
{
    return process_runs_current(process) && sim->plan.wait_mode[process->index] != WAIT_BY_RELAY;
}

/* Returns how long a holder's renewal may stay unanswered, as in src/core/lease.c. */
static arl_ns renewal_timeout(const struct sim *sim, const struct task *task)
{
    arl_ns period =
        plan_protects(&sim->plan) ? arl_ns_min(task->options.ttl, sim->plan.grace) : task->options.ttl;
    return arl_ns_max(period / 3, MIN_RENEWAL_TIMEOUT);
}

/* Returns the reply timeout, which is longer during a WAIT for slow replicas because the server is not at
 * fault. */
static arl_ns reply_timeout(const struct sim *sim, const struct silence *silence)
{
    bool awaits_replicas = silence->until_wait == 1;
    return sim->plan.reply_timeout + (awaits_replicas ? silence->extra_wait : 0);
}

/* ---- what the engine writes and reads ---- */

void judge_silence_restart(struct process *process, bool connected)
{
    process->silence = (struct silence){.connected = connected, .busy_since = ARL_NEVER};
}

void judge_silence_written(struct process *process, const struct arl_command *command)
{
    struct silence *silence = &process->silence;
    if (silence->unanswered++ == 0)
        silence->since = command->sent_at;
    if (command->verb == ARL_WAIT) {
        silence->until_wait = silence->unanswered;
        silence->extra_wait = command->ttl - judge_usual_wait(process->sim);
    }
    if (command->verb == ARL_RENEW && silence->renewal.request == 0)
        silence->renewal = (struct watched_renewal){
            command->request, ledger_find(process->sim, command->token), command->sent_at};
}

void judge_silence_replied(struct process *process, const struct message *message, bool redirects)
{
    struct silence *silence = &process->silence;
    enum arl_outcome outcome = message->answer.outcome;
    silence->unusable =
        outcome == ARL_STALE_CONNECTION || (outcome == ARL_WRONG_NODE && net_is_barrier(message));
    silence->redirected += redirects - message->redirected;
    if (message->request == silence->renewal.request)
        silence->renewal.request = 0;
    if (!message->redirected) {
        silence->unanswered--;
        silence->until_wait -= silence->until_wait > 0;
        silence->since = silence->busy_since = process_now(process);
    }
}

/* ---- ticks ---- */

void judge_silence_tick(struct sim *sim, struct process *process, arl_ns read_until)
{
    struct silence *silence = &process->silence;
    const struct watched_renewal *renewal = &silence->renewal;
    arl_ns shortest = reply_timeout(sim, silence);
    silence->ticking = true;
    silence->ticked_at = process_now(process);
    silence->unread = process_now(process) - read_until;
    silence->must_time_out = silence->unanswered > 0 && read_until - silence->since >= shortest;
    silence->reply_timed_out = silence->must_time_out;
    for (int i = 0; i < sim->plan.tasks; i++) {
        const struct task *task = &process->tasks[i];
        if (!judge_has_valid_lease(task))
            continue;
        arl_ns timeout = renewal_timeout(sim, task);
        shortest = arl_ns_min(shortest, timeout);
        bool awaits_renewal = renewal->request != 0 && renewal->token == task->token;
        bool first_input_now = silence->drained_at != process_now(process);
        /* An earlier late tick, or another input at this instant, may have put off the holder's timer. A WAIT
         * adds to the timeout. */
        if (awaits_renewal && !plan_protects(&sim->plan) && first_input_now)
            silence->must_time_out |=
                read_until - arl_ns_max(renewal->sent_at, silence->since) >= timeout + silence->most_unread;
    }
    silence->most_unread = arl_ns_max(silence->most_unread, silence->unread);
    /* Replies on this connection say nothing about a redirected command. */
    silence->may_time_out = silence->redirected > 0 || read_until - silence->busy_since >= shortest;
}

bool judge_silence_reset(struct sim *sim, struct process *process)
{
    const struct silence *silence = &process->silence;
    if (!is_judged(sim, process) || silence->unusable)
        return false;
    /* A tick at the same instant has confirmed that all replies were read, but this input may have added a
     * holder. */
    bool just_ticked = silence->ticked_at == process_now(process);
    if (!silence->ticking && !just_ticked)
        sim_violation(sim, JUDGE_LIVENESS, "p%d: times out without a tick", process->index);
    else if (silence->ticking && !silence->may_time_out)
        sim_violation(sim, JUDGE_LIVENESS, "p%d: times out, but the server may have answered in time",
                      process->index);
    return true;
}

arl_ns judge_silence_unread(const struct process *process)
{
    const struct silence *silence = &process->silence;
    return is_judged(process->sim, process) && silence->ticking && silence->unanswered > 0 ? silence->unread
                                                                                           : 0;
}

static void judge_silent_for(struct sim *sim, const struct process *process, bool to_write)
{
    const struct silence *silence = &process->silence;
    arl_ns now = process_now(process), reported = arl_silent_for(process->engine, now);
    /* While a script waits to be written, the server is not at fault. */
    bool script_may_be_unwritten = to_write && process->open_scripts > 0;
    arl_ns least = 0, most = script_may_be_unwritten ? 0 : now;
    if (!silence->connected) {
        least = most = ARL_NEVER;
    } else if (silence->unanswered > 0) {
        most = now - silence->since;
        least = most - silence->unread;
        if (silence->ticking)
            most = arl_ns_max(least, 0);
    }
    if (reported < least || reported > most)
        sim_violation(sim, JUDGE_BELIEF, "p%d: reports a silence of %lld ns", process->index,
                      (long long)reported);
}

void judge_silence_drained(struct sim *sim, struct process *process, const struct arl_output *out)
{
    struct silence *silence = &process->silence;
    if (!is_judged(sim, process))
        return;
    if (silence->must_time_out)
        sim_violation(sim, JUDGE_LIVENESS, "p%d: keeps a silent connection", process->index);
    if (silence->unanswered > 0 &&
        out->tick_at > silence->since + reply_timeout(sim, silence) + silence->unread + ARL_TIMER_SLACK)
        sim_violation(sim, JUDGE_LIVENESS, "p%d: wants no tick at its reply timeout", process->index);
    judge_silent_for(sim, process, out->to_write);
    bool busy = silence->unanswered > 0 || out->to_write;
    silence->busy_since = busy ? arl_ns_min(silence->busy_since, process_now(process)) : ARL_NEVER;
    silence->ticking = silence->must_time_out = false;
    silence->drained_at = process_now(process);
}
