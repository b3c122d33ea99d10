#include "python/errors.h"

#define MIN_ERRORS_KEPT 16
#define PRUNE_INTERVAL ARL_SECOND

static PyObject *get(PyObject *errors, uint32_t request)
{
    PyObject *number = PyLong_FromUnsignedLong(request), *error;

    if (number == NULL)
        return PyErr_Clear(), NULL;
    error = errors == NULL ? NULL : PyDict_GetItem(errors, number);
    Py_DECREF(number);
    return error;
}

static void set(PyObject *errors, uint32_t request, PyObject *error)
{
    PyObject *number = PyLong_FromUnsignedLong(request);

    if (number == NULL || PyDict_SetItem(errors, number, error) < 0)
        PyErr_Clear();
    Py_XDECREF(number);
}

struct pruning {
    PyObject *all, *needed;
    Py_ssize_t visited;
};

static void copy_needed(void *ctx, uint32_t request)
{
    struct pruning *pruning = ctx;
    PyObject *error = get(pruning->all, request);

    pruning->visited++;
    if (error != NULL)
        set(pruning->needed, request, error);
}

/* Discards the replies that no lock can raise any more, rarely enough for a constant cost per error. */
static void prune(struct session *s)
{
    struct pruning pruning = {.needed = PyDict_New()};

    if (pruning.needed == NULL) {
        PyErr_Clear();
        return;
    }
    pruning.all = s->errors;
    arl_visit_errors(s->engine, copy_needed, &pruning);
    s->errors_limit = 2 * pruning.visited + MIN_ERRORS_KEPT;
    Py_XSETREF(s->errors, pruning.needed);
}

void errors_keep(struct session *s, uint32_t request, PyObject *error)
{
    if (s->errors == NULL || PyDict_GET_SIZE(s->errors) >= s->errors_limit)
        prune(s);
    if (s->errors != NULL)
        set(s->errors, request, error);
}

void errors_expire(struct session *s, arl_ns now)
{
    const bool has_errors = s->errors != NULL && PyDict_GET_SIZE(s->errors) > 0;
    const bool is_last_chance = !s->needs_connection; /* an idle session gets no further input */

    if (!has_errors || (now < s->errors_expire_at && !is_last_chance))
        return;
    s->errors_expire_at = now + PRUNE_INTERVAL;
    prune(s);
}

PyObject *errors_get(const struct session *s, uint32_t request)
{
    return get(s->errors, request);
}

PyObject *errors_find(const struct session *s, const struct arl_handle *handle)
{
    return get(s->errors, arl_error(handle));
}
