/* script.h - the scripts that a process submits, as read-write locks and semaphores do, and what became of each.
 * They change nothing on the server: only their order, their size and their executions matter. */
#ifndef SIM_SCRIPT_H
#define SIM_SCRIPT_H

#include "core/arl.h"

struct process;
struct sim;

#define SCRIPTS_MAX 256        /* of one schedule */
#define SCRIPT_BYTES_MAX 12000 /* about the largest batch of the Python layer */

enum script_stage {
    SCRIPT_UNWRITTEN,
    SCRIPT_UNANSWERED,
    SCRIPT_UNKNOWN, /* the reply was NOSCRIPT: it is to be written again */
    SCRIPT_DECIDED, /* its event is due */
    SCRIPT_ENDED
};

struct script {
    struct process *process;
    int incarnation; /* of that process */
    uint8_t number;  /* as in struct arl_script */
    size_t length;   /* bytes */
    enum script_stage stage;
    enum arl_cause cause; /* of its event, from SCRIPT_DECIDED on */
    arl_ns submitted_at;  /* ns, local */
    uint32_t next_token;  /* this token and all later ones were drawn after it was submitted */
    int writes, executions;
};

struct scripts {
    struct script all[SCRIPTS_MAX]; /* in the order in which they were submitted */
    int count;
};

/* A new engine lives in the process: it submits scripts from now on, if the plan and the engine allow it. */
void script_start(struct sim *sim, struct process *process);

/* The engine writes a SCRIPT. */
void script_write(struct sim *sim, struct process *process, const struct arl_command *command);

#endif
