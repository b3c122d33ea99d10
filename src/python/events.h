/* events.h - what the engine says: a lock or an awaitable learns of it at once.
 *
 * Nothing here calls Python code, so that the engine's state and ours never part. */
#ifndef PYTHON_EVENTS_H
#define PYTHON_EVENTS_H

#include "python/objects.h"

/* Takes the engine's events. `command`: up to one that is to be written now, which counts as sent: true; or NULL. */
bool events_take(struct session *session, arl_ns now, struct arl_command *command);

/* What Python calls a cause; constant text. */
const char *events_cause(enum arl_cause cause);

/* Drops the handle and wakes the hold's acquire or release with this result. `error` may be NULL. */
void events_end_operation(struct session *session, struct hold *hold, enum arl_cause cause, PyObject *error,
                          arl_ns now);

/* Queues a call of one of the session's methods for the loop. `arguments` is a tuple. */
void events_call_later(struct session *session, const char *method, PyObject *arguments);

/* The hold is about to give up its handle: an extension in progress fails. */
void events_cancel_extension(struct hold *hold);

#endif
