/* events.h - applies the engine's events to holds and awaitables immediately.
 *
 * Nothing here calls Python code, so the engine's state and this layer's state never diverge. An event that
 * needs Python code is appended to the session's `pending_events`, and dispatch.c delivers it later. Each entry
 * is a tuple (method name, receiver, *arguments), whose receiver is the session or a hold. */
#ifndef PYTHON_EVENTS_H
#define PYTHON_EVENTS_H

#include "python/objects.h"

/* Handles the engine's pending events. If `command` is not NULL and a command is ready, fills it in and
 * returns true; the command counts as sent, and must be written now. */
bool events_take(struct session *session, arl_ns now, struct arl_command *command);

/* Returns the Python layer's name for a cause, as a static string. */
const char *events_cause(enum arl_cause cause);

/* Drops the handle and wakes the hold's acquire or release with this result. `error` may be NULL. */
void events_end_operation(struct session *session, struct hold *hold, enum arl_cause cause, PyObject *error,
                          arl_ns now);

/* Queues a call of one of the session's methods for the loop. `arguments` is a tuple. */
void events_call_later(struct session *session, const char *method, PyObject *arguments);

/* Fails the hold's pending extension, if any. Call it before the hold drops its handle. */
void events_cancel_extension(struct hold *hold);

#endif
