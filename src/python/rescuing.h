/* rescuing.h - lets the rescue thread (src/rescue) serve a session on the server of its latest connection. */
#ifndef PYTHON_RESCUING_H
#define PYTHON_RESCUING_H

#include "python/objects.h"

/* Session._allow_rescue(access): replaces the session's target. Returns None, or the text that says why the thread
 * cannot serve it. */
PyObject *rescuing_begin(PyObject *session, PyObject *access);

/* _try_rescue(access, key): sends a renewal of `key`, with a token that no lock has, as the thread would. Returns the
 * enum arl_rescue_failure, and for ARL_RESCUE_NOT_COVERED a text as above. */
PyObject *rescuing_try(PyObject *module, PyObject *args);

/* Any thread with the GIL may call this. It runs no Python code, and has no effect without a target. */
void rescuing_end(struct session *session);

/* Returns whether the thread has renewed a lease of the session since the previous call. */
static inline bool rescuing_take_notice(struct session *s)
{
    const bool rescued = (s->rescue != NULL && rescue_take_notice(s->rescue)) || s->rescue_to_log;

    s->rescue_to_log = false;
    return rescued;
}

#endif
