/* The part of the future protocol that asyncio.Task uses, in both its C and its Python implementation. */
#include "python/future.h"

#include <string.h>

#include "python/session.h"

/* ---- the callback ---- */

/* A C task's wakeup callback reads the result of an asyncio.Future without a method call, and uses nothing
 * else of it, so it gets a shared future that is done. Any other callback gets the awaitable itself. */
PyObject *future_wakeup_argument(struct awaitable *a, PyObject *callback)
{
    PyTypeObject *task = (PyTypeObject *)a->session->state->task_type;
    PyObject *self;

    if (!a->woken || !PyCFunction_CheckExact(callback) || a->session->done == NULL || task == NULL)
        return (PyObject *)a;
    self = PyCFunction_GET_SELF(callback);
    if (self == NULL || !PyObject_TypeCheck(self, task))
        return (PyObject *)a;
    return strcmp(((PyCFunctionObject *)callback)->m_ml->ml_name, "task_wakeup") == 0 ? a->session->done
                                                                                      : (PyObject *)a;
}

/* asyncio references its tasks weakly, so the session owns the awaitable, and through it the task. Otherwise
 * a waiting task that the program does not reference would be garbage-collected. */
static void add_to_waiting(struct awaitable *a)
{
    struct session *s = a->session;

    a->later = s->waiting;
    a->place = &s->waiting;
    if (a->later != NULL)
        a->later->place = &a->later;
    s->waiting = (struct awaitable *)Py_NewRef((PyObject *)a);
}

PyObject *future_take_callback(struct awaitable *a, PyObject **context)
{
    PyObject *callback = a->callback;

    *context = a->context;
    a->callback = a->context = NULL;
    const bool is_in_waiting_list = a->place != NULL;
    if (is_in_waiting_list) {
        *a->place = a->later;
        if (a->later != NULL)
            a->later->place = a->place;
        a->place = NULL;
        Py_DECREF(a);
    }
    return callback;
}

int future_schedule_callback(struct awaitable *a)
{
    PyObject *context, *callback = future_take_callback(a, &context);
    int result = 0;

    if (callback != NULL)
        result = session_call_soon(a->session, callback, future_wakeup_argument(a, callback), context);
    Py_XDECREF(callback);
    Py_XDECREF(context);
    return result;
}

static bool is_only_context(PyObject *kwnames)
{
    return PyTuple_GET_SIZE(kwnames) == 1 &&
           PyUnicode_CompareWithASCIIString(PyTuple_GET_ITEM(kwnames, 0), "context") == 0;
}

/* A task's wakeup callback is one of its methods. Returns the task (borrowed), or NULL. */
static PyObject *task_of(PyObject *callback)
{
    if (PyCFunction_Check(callback))
        return PyCFunction_GET_SELF(callback);
    return PyMethod_Check(callback) ? PyMethod_GET_SELF(callback) : NULL;
}

PyObject *future_add_done_callback(PyObject *self, PyObject *const *args, Py_ssize_t nargs, PyObject *kwnames)
{
    GUARD;
    struct awaitable *a = AWAITABLE(self);
    PyObject *context = kwnames == NULL ? Py_None : args[nargs];

    if (nargs != 1 || (kwnames != NULL && !is_only_context(kwnames))) {
        PyErr_SetString(PyExc_TypeError, "add_done_callback(callback, *, context=None)");
        return NULL;
    }
    if (a->session == NULL || a->callback != NULL) {
        PyErr_SetString(PyExc_RuntimeError,
                        "a lock operation accepts only one callback, from the task that awaits it");
        return NULL;
    }
    a->context = context == Py_None ? PyContext_CopyCurrent() : Py_NewRef(context);
    if (a->context == NULL)
        return NULL;
    a->callback = Py_NewRef(args[0]);
    add_to_waiting(a);
    Py_XSETREF(a->task, Py_XNewRef(task_of(args[0])));
    if ((a->woken || a->cancelled) && future_schedule_callback(a) < 0)
        return NULL;
    Py_RETURN_NONE;
}

/* ---- the state ---- */

/* May be False when the callback runs: a calling thread can find a grant lost before its task resumes. */
PyObject *future_done(PyObject *self, PyObject *Py_UNUSED(unused))
{
    return PyBool_FromLong(AWAITABLE(self)->woken || AWAITABLE(self)->cancelled);
}

/* Returns True if the task will receive the cancellation, like asyncio.Future.cancel. */
PyObject *future_cancel(PyObject *self, PyObject *args, PyObject *kwargs)
{
    GUARD;
    static char *names[] = {"msg", NULL};
    struct awaitable *a = AWAITABLE(self);
    PyObject *message = Py_None;

    if (!PyArg_ParseTupleAndKeywords(args, kwargs, "|O:cancel", names, &message))
        return NULL;
    if (a->woken || a->cancelled || a->phase != AWAITABLE_WAITING)
        Py_RETURN_FALSE;
    a->cancelled = true;
    Py_XSETREF(a->message, message == Py_None ? NULL : Py_NewRef(message));
    if (future_schedule_callback(a) < 0)
        return NULL;
    Py_RETURN_TRUE;
}

/* Called by a task that was woken. The call's own result comes from send(). */
PyObject *future_result(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    struct awaitable *a = AWAITABLE(self);
    struct module_state *state = PyType_GetModuleState(Py_TYPE(self));

    if (!a->cancelled)
        Py_RETURN_NONE;
    PyErr_SetObject(state->cancelled_error, a->message);
    return NULL;
}

PyObject *future_get_loop(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    struct session *s = AWAITABLE(self)->session;

    return Py_NewRef(s == NULL || s->loop == NULL ? Py_None : s->loop);
}
