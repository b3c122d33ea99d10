/* future.h - the asyncio future protocol of an awaitable, which yields itself.
 *
 * `_asyncio_future_blocking` is None except between the yield and the moment at which the task receives it,
 * so asyncio.isfuture returns False. */
#ifndef PYTHON_FUTURE_H
#define PYTHON_FUTURE_H

#include "python/objects.h"

/* Removes and returns the callback, and its context in *context. Both references pass to the caller, which
 * must own a reference to the awaitable. */
PyObject *future_take_callback(struct awaitable *awaitable, PyObject **context);

/* Schedules the callback for the loop's next iteration. Returns 0, or -1 with an exception. */
int future_schedule_callback(struct awaitable *awaitable);

/* Returns the argument to pass to `callback` (borrowed). */
PyObject *future_wakeup_argument(struct awaitable *awaitable, PyObject *callback);

/* The methods of asyncio.Future that a task calls, with the same semantics. */
PyObject *future_add_done_callback(PyObject *self, PyObject *const *args, Py_ssize_t nargs,
                                   PyObject *kwnames);
PyObject *future_cancel(PyObject *self, PyObject *args, PyObject *kwargs);
PyObject *future_done(PyObject *self, PyObject *unused);
PyObject *future_result(PyObject *self, PyObject *unused);
PyObject *future_get_loop(PyObject *self, PyObject *unused);

#endif
