/* script.h - the scripts that a process submits, as read-write locks and semaphores do, and the state of
 * each. They change nothing on the server, because only their order, their size and their executions
 * matter. */
#ifndef SIM_SCRIPT_H
#define SIM_SCRIPT_H

#include "core/arl.h"

struct process;
struct sim;

#define SCRIPTS_MAX 256        /* This limit applies to each schedule. */
#define SCRIPT_BYTES_MAX 12000 /* This is about the largest batch of the Python layer. */

enum script_stage {
    SCRIPT_UNWRITTEN,
    SCRIPT_UNANSWERED,
    SCRIPT_UNKNOWN, /* The reply was NOSCRIPT, so it must be written again. */
    SCRIPT_DECIDED, /* Its event is due. */
    SCRIPT_ENDED
};

struct script {
    struct process *process;
    int incarnation; /* The incarnation of that process. */
    uint8_t number;  /* The number in struct arl_script. */
    size_t length;   /* This is in bytes. */
    enum script_stage stage;
    enum arl_cause cause; /* The cause of its event, which is valid from SCRIPT_DECIDED on. */
    arl_ns submitted_at;  /* This is in local time. */
    uint32_t next_token;  /* This token and all later ones were created after the script was submitted. */
    int writes, executions;
};

struct scripts {
    struct script all[SCRIPTS_MAX]; /* They are in the order of their submission. */
    int count;
};

/* Lets a new engine submit scripts from now on, if the plan and its version allow that. */
void script_start(struct sim *sim, struct process *process);

/* Checks and sends a SCRIPT command that the engine writes. */
void script_write(struct sim *sim, struct process *process, const struct arl_command *command);

#endif
