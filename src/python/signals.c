#include "python/signals.h"

PyObject *signals_take(struct module_state *state)
{
    PyObject *error, *result;

    if (!PyErr_Occurred() || state->is_from_handler == NULL)
        return NULL;
    error = PyErr_GetRaisedException();
    /* The handler of Ctrl-C is a C function, which leaves no frame in the traceback. */
    if (!PyErr_GivenExceptionMatches(error, PyExc_Exception))
        return error;
    result = PyObject_CallOneArg(state->is_from_handler, error);
    if (result == NULL && !PyErr_ExceptionMatches(PyExc_Exception)) {
        Py_SETREF(error, PyErr_GetRaisedException()); /* another signal has arrived */
    } else if (result != Py_True) {
        PyErr_SetRaisedException(error);
        error = NULL;
    }
    Py_XDECREF(result);
    return error;
}

/* Returns whether this thread runs a __del__ method, whose exceptions Python discards. One often follows
 * our own finalizers, because the application drops a client together with its locks. */
static bool is_inside_finalizer(void)
{
    PyFrameObject *frame = PyThreadState_GetFrame(PyThreadState_Get());
    bool found = false;

    while (frame != NULL && !found) {
        PyCodeObject *code = PyFrame_GetCode(frame);
        found = PyUnicode_CompareWithASCIIString(code->co_name, "__del__") == 0;
        Py_DECREF(code);
        Py_SETREF(frame, PyFrame_GetBack(frame));
    }
    Py_XDECREF(frame);
    return found;
}

/* Raises the exception that was given to signals_raise_later, or postpones it again inside a __del__ method.
 * Python runs this on the main thread, between two instructions (Py_AddPendingCall). Steals `argument`, a tuple
 * of the exception and the ID of the thread that has postponed it. */
static int raise_postponed_error(void *argument)
{
    PyObject *pair = argument;
    bool is_same_thread = PyLong_AsUnsignedLong(PyTuple_GET_ITEM(pair, 1)) == PyThread_get_thread_ident();

    if (is_same_thread && is_inside_finalizer() && Py_AddPendingCall(raise_postponed_error, pair) == 0)
        return 0;
    PyErr_SetRaisedException(Py_NewRef(PyTuple_GET_ITEM(pair, 0)));
    Py_DECREF(pair);
    if (is_same_thread)
        return -1;
    PyErr_WriteUnraisable(NULL); /* no handler runs on other threads, so this is for none of them */
    return 0;
}

void signals_raise_later(PyObject *error)
{
    if (error == NULL)
        return;
    PyObject *current = PyErr_GetRaisedException();
    PyObject *pair = Py_BuildValue("(Ok)", error, PyThread_get_thread_ident());

    if (pair == NULL || Py_AddPendingCall(raise_postponed_error, pair) < 0) {
        Py_XDECREF(pair);
        PyErr_SetRaisedException(Py_NewRef(error));
        PyErr_WriteUnraisable(NULL);
    }
    Py_DECREF(error);
    PyErr_SetRaisedException(current);
}

void signals_clear(struct module_state *state)
{
    /* A missing attribute is an everyday error, for which the test would be too slow. */
    if (PyErr_Occurred() && !PyErr_ExceptionMatches(PyExc_AttributeError))
        signals_raise_later(signals_take(state));
    PyErr_Clear();
}

PyObject *signals_call_until_done(struct module_state *state, PyObject *function, PyObject **interruption)
{
    PyObject *result = PyObject_CallNoArgs(function), *error;

    *interruption = NULL;
    for (int i = 0; result == NULL && i < MAX_INTERRUPTIONS && (error = signals_take(state)) != NULL; i++) {
        Py_XSETREF(*interruption, error);
        result = PyObject_CallNoArgs(function);
    }
    return result;
}

PyObject *signals_call_method(struct module_state *state, PyObject *object, const char *name)
{
    PyObject *method = PyObject_GetAttrString(object, name), *interruption = NULL;
    PyObject *result = method == NULL ? NULL : signals_call_until_done(state, method, &interruption);

    Py_XDECREF(method);
    signals_raise_later(interruption);
    return result;
}
