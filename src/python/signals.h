/* signals.h - keeps the exception of a signal handler from being lost.
 *
 * A handler runs inside whatever Python code the main thread happens to execute. If that is a finalizer, a
 * weak reference's callback or a fork hook, there is no caller to which its exception could propagate. */
#ifndef PYTHON_SIGNALS_H
#define PYTHON_SIGNALS_H

#include "python/state.h"

#define MAX_INTERRUPTIONS 100 /* of one call that is repeated: handlers may raise one after the other */

/* Clears the current exception and returns it if a signal handler has raised it. Otherwise returns NULL, and
 * changes nothing. */
PyObject *signals_take(struct module_state *state);

/* Raises the exception again before this thread's next Python instruction outside of a __del__ method.
 * Steals it; accepts NULL. */
void signals_raise_later(PyObject *error);

/* Like PyErr_Clear, but a signal handler's exception is raised again later. */
void signals_clear(struct module_state *state);

/* Calls `function` without arguments, and again whenever a signal handler interrupts it. Returns its result
 * like PyObject_CallNoArgs. *interruption receives the latest exception of a handler, or NULL. */
PyObject *signals_call_until_done(struct module_state *state, PyObject *function, PyObject **interruption);

/* Calls an object's method like signals_call_until_done, and raises the handler's exception later. */
PyObject *signals_call_method(struct module_state *state, PyObject *object, const char *name);

#endif
