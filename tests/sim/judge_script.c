/* judge_script.c - the contract of arl_submit: the order in which scripts are written, at most one execution,
 * and exactly one event with the right cause. */
#include "sim.h"

static int index_of(const struct sim *sim, const struct script *script)
{
    return (int)(script - sim->scripts.all);
}

/* Returns the engine's next unfinished script after `script`, or its first if `script` is NULL. Returns
 * NULL at the end. */
static struct script *next_open(struct sim *sim, const struct process *process, const struct script *script)
{
    for (int i = script != NULL ? index_of(sim, script) + 1 : 0;
         process->open_scripts > 0 && i < sim->scripts.count; i++) {
        struct script *next = &sim->scripts.all[i];
        if (next->stage != SCRIPT_ENDED && next->process == process &&
            next->incarnation == process->incarnation)
            return next;
    }
    return NULL;
}

static bool is_to_write(const struct script *script)
{
    return script->stage == SCRIPT_UNWRITTEN || script->stage == SCRIPT_UNKNOWN;
}

/* ---- the wire ---- */

void judge_script_order(struct sim *sim, struct process *process, const struct arl_command *command)
{
    struct write_order *order = &process->order;
    enum arl_verb verb = command->verb;
    if (order->term_due && verb != ARL_TERM)
        sim_violation(sim, JUDGE_WIRE, "p%d: writes %s between WAIT and TERM", process->index,
                      judge_verb_name(verb));
    order->term_due = verb == ARL_WAIT;
    /* The engine has had no input since that script, so this command was ready before it. A script that is
     * written again takes turns with extensions, which are RENEWs too. */
    bool overtaken =
        (judge_is_release(verb) && order->after_script) || (verb == ARL_RENEW && order->after_new_script);
    if (overtaken)
        sim_violation(sim, JUDGE_WIRE, "p%d: a script has overtaken a %s", process->index,
                      judge_verb_name(verb));
    if (verb != ARL_TRY)
        return;
    for (struct script *script = NULL; (script = next_open(sim, process, script)) != NULL;) {
        bool try_is_later = ledger_find(sim, command->token) >= script->next_token;
        if (is_to_write(script) && try_is_later)
            sim_violation(sim, JUDGE_WIRE, "p%d: a later TRY has overtaken script %d", process->index,
                          index_of(sim, script));
    }
}

void judge_script_written(struct sim *sim, struct script *script, bool with_text)
{
    struct process *process = script->process;
    struct write_order *order = &process->order;
    int index = index_of(sim, script);
    /* Each NOSCRIPT needs a flush, or an error reply that ends the script that carried the text. */
    if (!is_to_write(script) || ++script->writes > FAULTS_MAX + SCRIPTS_MAX)
        sim_violation(sim, JUDGE_WIRE, "p%d: writes script %d again without cause", process->index, index);
    bool text_was_written = order->texts_written >> script->number & 1;
    if (!with_text && !text_was_written)
        sim_violation(sim, JUDGE_WIRE, "p%d: writes a digest before its text on this connection",
                      process->index);
    for (struct script *earlier = NULL; (earlier = next_open(sim, process, earlier)) != NULL;) {
        if (script->stage == SCRIPT_UNWRITTEN && earlier < script && is_to_write(earlier))
            sim_violation(sim, JUDGE_WIRE, "p%d: script %d has overtaken script %d", process->index, index,
                          index_of(sim, earlier));
    }
    order->texts_written |= 1u << script->number;
    order->after_script = true;
    order->after_new_script |= script->stage == SCRIPT_UNWRITTEN;
    script->stage = SCRIPT_UNANSWERED;
}

void judge_script_executed(struct sim *sim, struct script *script)
{
    if (++script->executions > 1)
        sim_violation(sim, JUDGE_WIRE, "script %d is executed twice", index_of(sim, script));
    if (script->cause == ARL_UNREACHABLE)
        sim_violation(sim, JUDGE_BELIEF, "script %d is executed after it was reported as not executed",
                      index_of(sim, script));
}

/* ---- inputs that decide the outcome ---- */

static void decide(struct script *script, enum arl_cause cause)
{
    script->stage = SCRIPT_DECIDED;
    script->cause = cause;
}

void judge_script_replied(struct script *script, enum arl_outcome outcome)
{
    if (outcome == ARL_NO_SCRIPT)
        script->stage = SCRIPT_UNKNOWN;
    else
        decide(script, outcome == ARL_EXECUTED     ? ARL_DONE
                       : outcome == ARL_WRONG_NODE ? ARL_MOVED
                                                   : ARL_SERVER_ERROR);
}

void judge_scripts_disconnected(struct sim *sim, struct process *process, bool timed_out)
{
    process->order = (struct write_order){0};
    for (struct script *script = NULL; (script = next_open(sim, process, script)) != NULL;) {
        if (script->stage == SCRIPT_UNANSWERED)
            decide(script, timed_out ? ARL_REPLY_TIMEOUT : ARL_DISCONNECTED);
    }
}

void judge_scripts_unreachable(struct sim *sim, struct process *process, arl_ns since)
{
    for (struct script *script = NULL; (script = next_open(sim, process, script)) != NULL;) {
        if (is_to_write(script) && script->submitted_at <= since)
            decide(script, ARL_UNREACHABLE);
    }
}

/* ---- events ---- */

void judge_script_event(struct sim *sim, struct script *script, enum arl_cause cause)
{
    int index = index_of(sim, script);
    NOTE(sim, "p%d: script %d ended, cause %s", script->process->index, index, judge_cause_name(cause));
    bool unexecuted = cause == ARL_UNREACHABLE || cause == ARL_MOVED;
    if ((cause == ARL_DONE && script->executions != 1) || (unexecuted && script->executions != 0))
        sim_violation(sim, JUDGE_BELIEF, "script %d ends with cause %s after %d executions", index,
                      judge_cause_name(cause), script->executions);
    if (script->stage == SCRIPT_ENDED)
        sim_violation(sim, JUDGE_BELIEF, "script %d ends a second time", index);
    else if (script->stage != SCRIPT_DECIDED || cause != script->cause)
        sim_violation(sim, JUDGE_BELIEF, "script %d ends with cause %s, not %s", index,
                      judge_cause_name(cause), judge_cause_name(script->cause));
    script->process->open_scripts -= script->stage != SCRIPT_ENDED;
    script->stage = SCRIPT_ENDED;
    script->cause = cause;
}

void judge_scripts_drained(struct sim *sim, struct process *process)
{
    process->order.after_script = process->order.after_new_script = false;
    if (process->open_scripts > 0 && !process->needs_connection)
        sim_violation(sim, JUDGE_LIVENESS, "p%d: has scripts, but wants no connection", process->index);
    for (struct script *script = NULL; (script = next_open(sim, process, script)) != NULL;) {
        if (script->stage == SCRIPT_DECIDED)
            sim_violation(sim, JUDGE_LIVENESS, "script %d gets no event", index_of(sim, script));
    }
}
