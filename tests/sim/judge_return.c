/* judge_return.c - a process may stop as soon as a call has ended (rule 6 of docs/internals/core.md). A
 * release therefore ends after its last command, and every other call leaves its commands ready to be
 * written.
 *
 * Only the engine's inputs and outputs are used. Earlier releases do not follow the rule. */
#include "sim.h"

#define LEAVE_TIMEOUT (1 * ARL_SECOND)
/* A process that was stopped for this long may forget its token, because the waiters have long asked
 * again. */
#define FORGET_AFTER (300 * ARL_SECOND)
/* A contended hold that lasts for LONG_HOLD is always followed by the longest gap. */
#define LONG_HOLD (2600 * ARL_MS)
#define LONGEST_GAP (100 * ARL_MS)
/* Flow control lets OPEN_WINDOW small commands through, as long as no round trip exceeds PROMPT_REPLY. */
#define OPEN_WINDOW 32
#define PROMPT_REPLY (15 * ARL_MS)

static struct cleanup *cleanup_of(struct sim *sim, uint32_t token)
{
    return &ledger_token(&sim->ledger, token)->cleanup;
}

static bool uses_queue(const struct process *process, const struct cleanup *cleanup)
{
    return cleanup->has_channel && process->conn != NULL && process->conn->channel != 0;
}

/* Returns whether the release has had one connection and no error reply. */
static bool is_healthy(const struct process *process, const struct cleanup *cleanup)
{
    return !cleanup->failed && process->conn != NULL && process->connected_at < cleanup->released_at;
}

/* Returns whether the token's call has ended, and has left a RELEASE or LEAVE to be written. */
static bool is_rollback(const struct cleanup *cleanup)
{
    return cleanup->due_in != 0;
}

/* Returns whether the token's RELEASE has been answered. */
static bool is_confirmed(const struct cleanup *cleanup)
{
    return cleanup->confirmed_at != 0;
}

/* Requires the token's next command before the engine is idle again. */
static void make_due(const struct process *process, struct cleanup *cleanup)
{
    if (cleanup->unowned && !cleanup->unanswered && !cleanup->complete && !is_rollback(cleanup))
        cleanup->due_in = process->output.idle_count + 1;
}

/* ---- commands and replies ---- */

static void judge_release_written(struct sim *sim, const struct process *process, int verb, uint32_t token)
{
    const struct cleanup *cleanup = cleanup_of(sim, token);
    if (!process_runs_current(process) || cleanup->failed)
        return;
    bool engine_was_idle_first = is_rollback(cleanup) && cleanup->due_in <= process->output.idle_count;
    bool bypasses_queue = verb == ARL_RELEASE && uses_queue(process, cleanup);
    bool cuts_gap_short = verb == ARL_LEAVE && process_now(process) < cleanup->gap_until;
    bool call_still_waits = !cleanup->unowned;
    if (engine_was_idle_first)
        sim_violation(sim, JUDGE_WIRE, "p%d: the %s of token %u was not ready when its call ended",
                      process->index, judge_verb_name(verb), token);
    if (bypasses_queue && cleanup->last_user)
        sim_violation(sim, JUDGE_WIRE, "p%d: token %u bypasses the queue, but no call waits to serve it",
                      process->index, token);
    if (cuts_gap_short && call_still_waits && is_healthy(process, cleanup))
        sim_violation(sim, JUDGE_LIVENESS, "p%d: token %u leaves no gap for polling clients", process->index,
                      token);
    sim->seen[SEEN_ROLLBACK] |= is_rollback(cleanup);
    sim->seen[SEEN_ROLLBACK_IN_BARRIER] |= is_rollback(cleanup) && process->output.in_barrier;
}

void judge_return_written(struct sim *sim, struct process *process, const struct arl_command *command)
{
    struct output_record *output = &process->output;
    bool may_be_large = command->verb == ARL_SCRIPT || sim->plan.key_length > KEY_LENGTH_SHORT;
    output->congested |= may_be_large || process->silence.unanswered > OPEN_WINDOW;
    output->in_barrier |= command->verb == ARL_TERM;
    if (command->token == NULL)
        return;
    uint32_t token = ledger_find(sim, command->token);
    struct cleanup *cleanup = cleanup_of(sim, token);
    cleanup->has_channel = command->channel != 0;
    if (!judge_is_release(command->verb)) {
        output->keys[sim_key_of(command)].token = token;
        return;
    }
    judge_release_written(sim, process, command->verb, token);
    cleanup->due_in = 0;
    cleanup->unanswered = true;
}

void judge_return_timed(struct process *process, const struct message *message)
{
    process->output.congested |= process_now(process) - message->local_at > PROMPT_REPLY;
}

void judge_return_replied(struct sim *sim, struct process *process, const struct message *message)
{
    const struct server_command *command = &message->command;
    const struct server_answer *answer = &message->answer;
    struct cleanup *cleanup = cleanup_of(sim, command->token);
    bool executed = answer->outcome == ARL_EXECUTED;
    judge_return_timed(process, message);
    process->output.in_barrier &= command->verb != ARL_TERM;
    if (judge_is_release(command->verb) || !ledger_token(&sim->ledger, command->token)->granted)
        cleanup->failed |= !executed && answer->outcome != ARL_NO_SCRIPT;
    if (!judge_is_release(command->verb))
        return;
    cleanup->unanswered = false;
    if (executed && command->verb == ARL_LEAVE) {
        cleanup->complete |= answer->value != ARL_LEAVE_REPEAT;
    } else if (executed) { /* A successor that has made its attempt serves the queue in its turn. */
        bool followed = process->output.keys[command->key].token != command->token;
        cleanup->complete |= followed || !uses_queue(process, cleanup);
        cleanup->confirmed_at = process_now(process);
    }
    make_due(process, cleanup);
}

static void report_early_return(struct sim *sim, const struct process *process, uint32_t token)
{
    sim_violation(sim, JUDGE_WIRE, "p%d: a release has returned, but token %u still needs a command",
                  process->index, token);
}

void judge_return_drained(struct sim *sim, struct process *process, const struct arl_output *out)
{
    struct output_record *output = &process->output;
    if (output->needs_reset != LEDGER_NOBODY && process->conn != NULL)
        report_early_return(sim, process, output->needs_reset);
    output->needs_reset = LEDGER_NOBODY;
    if (process->silence.unanswered == 0)
        output->congested = output->in_barrier = false;
    bool idle = process->conn != NULL && !out->to_write && !output->congested;
    output->idle_count += idle;
}

/* ---- calls ---- */

void judge_release_called(struct sim *sim, const struct task *task, arl_ns valid_until)
{
    struct token *token = ledger_token(&sim->ledger, task->token);
    arl_ns now = process_now(task->process);
    token->cleanup.released_at = sim->now;
    token->cleanup.valid_until = valid_until;
    if (task->options.yield_to_pollers && token->queued && now - task->granted_at >= LONG_HOLD)
        token->cleanup.gap_until = now + LONGEST_GAP;
}

static void judge_released(struct sim *sim, const struct task *task)
{
    struct cleanup *cleanup = cleanup_of(sim, task->token);
    arl_ns now = process_now(task->process);
    bool confirmed = is_confirmed(cleanup);
    if (!is_healthy(task->process, cleanup))
        return;
    bool slow_leave = confirmed && cleanup->unanswered && now - cleanup->confirmed_at >= LEAVE_TIMEOUT;
    /* The other waiters notice an expiry themselves. */
    bool expired = !confirmed && now >= cleanup->valid_until;
    bool forgotten = sim->now - cleanup->released_at > FORGET_AFTER;
    bool early = !cleanup->complete && !slow_leave && !expired && !forgotten;
    /* If this tick has timed the connection out, no LEAVE can follow the RELEASE. The reset is reported
     * last. */
    if (early && confirmed && task->process->silence.ticking)
        task->process->output.needs_reset = task->token;
    else if (early)
        report_early_return(sim, task->process, task->token);
    cleanup->complete |= expired;
    sim->seen[SEEN_GAP] |= confirmed && cleanup->gap_until != 0;
    sim->seen[SEEN_SLOW_LEAVE] |= slow_leave;
}

void judge_call_ended(struct sim *sim, const struct task *task, enum arl_cause cause)
{
    struct process *process = task->process;
    uint32_t token = task->token;
    if (!process_runs_current(process) || task->stage == STAGE_ENDED || cause == ARL_LOST)
        return;
    bool last_user = !task_shares_key(sim, task);
    /* A granted task counts too: if its lease ended before it ran, the engine has made it a waiter again. */
    if (task_is_acquiring(task))
        process->output.keys[task->key].waiter_left_at = process_now(process);
    if (task->stage == STAGE_WAITING) {
        token = process->output.keys[task->key].token;
        if (!last_user || ledger_token(&sim->ledger, token)->granted)
            return;
    } else if (task->stage == STAGE_RELEASING && cause == ARL_DONE) {
        judge_released(sim, task);
    }
    /* A local hand-off needs no command. */
    if (token == LEDGER_NOBODY || judge_valid_holder(sim, token) != NULL)
        return;
    struct cleanup *cleanup = cleanup_of(sim, token);
    cleanup->unowned = true;
    cleanup->last_user = last_user && task->stage != STAGE_RELEASING;
    make_due(process, cleanup);
    sim->seen[SEEN_DROPPED_IN_GAP] |= cause == CAUSE_DROPPED && is_confirmed(cleanup) && is_rollback(cleanup);
}
