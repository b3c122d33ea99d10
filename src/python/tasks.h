/* tasks.h - wakes the tasks whose calls can resume. */
#ifndef PYTHON_TASKS_H
#define PYTHON_TASKS_H

#include "python/objects.h"

/* Runs one step of each ready task, directly if possible. Call it from a loop callback. */
void tasks_run(struct session *session);

/* Schedules the ready tasks for the loop's next iteration. */
void tasks_schedule(struct session *session);

/* Discards the ready list without waking its tasks, because the session has ended. */
void tasks_forget(struct session *session);

#endif
