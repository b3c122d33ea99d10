#include "sim.h"

#include <string.h>

/* A body begins and ends with the script's index, so that a wrong or incomplete copy is detected. */
#define MARK_BYTES sizeof(int)

static void submit(struct sim *sim, struct process *process)
{
    static char body[SCRIPT_BYTES_MAX];
    const int index = sim->scripts.count++;
    struct script *script = &sim->scripts.all[index];
    *script = (struct script){.process = process,
                              .incarnation = process->incarnation,
                              .submitted_at = process_now(process),
                              .next_token = sim->ledger.count};
    script->number = (uint8_t)dice_below(&sim->dice, sim->plan.script_numbers);
    script->length = (size_t)dice_magnitude(&sim->dice, 2 * MARK_BYTES, SCRIPT_BYTES_MAX);
    NOTE(sim, "p%d: submits script %d, number %d, %zu bytes", process->index, index, script->number,
         script->length);
    memcpy(body, &index, MARK_BYTES);
    memcpy(body + script->length - MARK_BYTES, &index, MARK_BYTES);
    (void)arl_submit(process->engine, &(struct arl_script){script->number, 1, body, script->length}, script,
                     script->submitted_at);
    process->open_scripts++;
}

static void on_submit(struct sim *sim, struct alarm *alarm)
{
    struct process *process = ALARM_OF(alarm, struct process, submit);
    if (sim->ending || process_defers(sim, process, alarm, OWNER_LOOP))
        return;
    int count = dice_chance(&sim->dice, 70) ? 1 : 2 + dice_below(&sim->dice, 5);
    while (count-- > 0 && sim->scripts.count < SCRIPTS_MAX)
        submit(sim, process);
    process_settle(sim, process);
    agenda_set(&sim->agenda, alarm, sim->now + dice_between(&sim->dice, 0, sim->plan.script_interval));
}

void script_start(struct sim *sim, struct process *process)
{
    process->open_scripts = 0;
    process->submit.fire = on_submit;
    /* Earlier releases have no arl_submit, and the Python layer sends no script through a relay. */
    process->submits = sim->plan.script_interval > 0 && process_runs_current(process) &&
                       sim->plan.wait_mode[process->index] != WAIT_BY_RELAY;
    if (process->submits)
        agenda_set(&sim->agenda, &process->submit,
                   sim->now + dice_between(&sim->dice, 0, sim->plan.script_interval));
}

/* Returns the record of the submitted script, or NULL if the engine has changed the script. */
static struct script *find(struct sim *sim, const struct process *process, const struct arl_script *written)
{
    int index;
    memcpy(&index, written->body, MARK_BYTES);
    if (index < 0 || index >= sim->scripts.count)
        return NULL;
    struct script *script = &sim->scripts.all[index];
    bool same = script->process == process && script->number == written->number &&
                script->length == written->length &&
                memcmp(written->body + written->length - MARK_BYTES, &index, MARK_BYTES) == 0;
    return same ? script : NULL;
}

void script_write(struct sim *sim, struct process *process, const struct arl_command *command)
{
    struct script *script = find(sim, process, command->script);
    if (script == NULL) {
        sim_violation(sim, JUDGE_WIRE, "p%d: writes a script that was not submitted", process->index);
        return;
    }
    const struct message message = {
        .request = command->request,
        .local_at = command->sent_at,
        .script = script,
        .command = {.verb = ARL_SCRIPT, .with_text = command->with_text, .script = script->number}};
    NOTE(sim, "p%d: writes script %d%s", process->index, (int)(script - sim->scripts.all),
         command->with_text ? " with text" : "");
    judge_script_written(sim, script, command->with_text);
    if (process->conn != NULL)
        process_write(sim, process, &message);
}
