/* The methods of Session: what its connection, session.py, the loop and the standby thread call. _core.pyi has their types. */
#include "python/dispatch.h"
#include "python/events.h"
#include "python/link.h"
#include "python/session.h"

#include <string.h>

/* ---- called by the transport, as asyncio.BufferedProtocol has them ---- */

static PyObject *session_get_buffer(PyObject *self, PyObject *Py_UNUSED(sizehint))
{
    if (SESSION(self)->input != NULL)
        return Py_NewRef(SESSION(self)->input);
    PyErr_SetString(PyExc_RuntimeError, "the connection is gone");
    return NULL;
}

static PyObject *session_buffer_updated(PyObject *self, PyObject *count)
{
    GUARD;
    Py_ssize_t length = PyLong_AsSsize_t(count);

    if (length == -1 && PyErr_Occurred())
        return NULL;
    if (length < 0 || length > SESSION_INPUT) {
        PyErr_SetString(PyExc_ValueError, "more bytes than the buffer has room for");
        return NULL;
    }
    dispatch_notice_fork(SESSION(self)->state);
    dispatch_received(SESSION(self), SESSION(self)->input_bytes, (size_t)length);
    Py_RETURN_NONE;
}

static PyObject *session_pause_writing(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    SESSION(self)->link.paused = true;
    Py_RETURN_NONE;
}

static PyObject *session_resume_writing(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    SESSION(self)->link.paused = false;
    dispatch_input_later(SESSION(self));
    Py_RETURN_NONE;
}

/* ---- called by the loop ---- */

static PyObject *session_flush(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    struct session *s = SESSION(self);
    arl_ns now = clock_now();

    dispatch_notice_fork(s->state);
    s->flush_scheduled = false;
    if (s->loop == NULL || s->life == SESSION_INHERITED)
        Py_RETURN_NONE;
    events_take(s, now, NULL);
    dispatch_run(s, now);
    Py_RETURN_NONE;
}

static PyObject *session_tick(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    dispatch_notice_fork(SESSION(self)->state);
    dispatch_tick(SESSION(self));
    Py_RETURN_NONE;
}

/* ---- called by relay.py ---- */

/* _reply(n, reply, error): the answer to the n-th unanswered command, 0 being the oldest. `error`: the exception
 * that an error reply stands for, or None. */
static PyObject *session_reply(PyObject *self, PyObject *args)
{
    GUARD;
    struct session *s = SESSION(self);
    Py_ssize_t n, length;
    const char *reply;
    PyObject *error;

    if (!PyArg_ParseTuple(args, "ny#O:_reply", &n, &reply, &length, &error))
        return NULL;
    dispatch_notice_fork(s->state);
    s->link.replied = (size_t)n;
    Py_XSETREF(s->link.raised, error == Py_None ? NULL : Py_NewRef(error));
    dispatch_received(s, reply, (size_t)length);
    Py_RETURN_NONE;
}

/* _redirected(request, answer): the answer to a command that went elsewhere, or None: an error that passes. */
static PyObject *session_redirected(PyObject *self, PyObject *args)
{
    GUARD;
    struct session *s = SESSION(self);
    arl_ns now = clock_now();
    unsigned request;
    PyObject *answer;
    long long value = 0;

    if (!PyArg_ParseTuple(args, "IO:_redirected", &request, &answer))
        return NULL;
    if (answer != Py_None)
        value = PyLong_AsLongLong(answer);
    if (value == -1 && PyErr_Occurred())
        return NULL;
    /* No effect where the connection has broken meanwhile. */
    (void)arl_reply(s->engine, request, answer == Py_None ? ARL_PASSES : ARL_ANSWERED, value, now);
    dispatch_input(s, now);
    Py_RETURN_NONE;
}

/* ---- called by session.py ---- */

/* _connected(write, channel, direct): a connection stands. `channel`: the number of its channel on the server; 0: it has
 * no queue there, and locks are polled for. */
static PyObject *session_connected(PyObject *self, PyObject *args)
{
    GUARD;
    struct session *s = SESSION(self);
    PyObject *write;
    unsigned long long channel;
    int direct;
    arl_ns now = clock_now();

    if (!PyArg_ParseTuple(args, "OKp:_connected", &write, &channel, &direct))
        return NULL;
    if (s->link.write != NULL || session_has_ended(s)) {
        PyErr_SetString(PyExc_RuntimeError, "the session takes no connection");
        return NULL;
    }
    s->direct = direct;
    if (link_open(s, write) < 0)
        return NULL;
    arl_connected(s->engine, channel, now);
    dispatch_input(s, now);
    Py_RETURN_NONE;
}

/* _disconnected(): what was unanswered is in doubt. _flush() afterwards. */
static PyObject *session_disconnected(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    struct session *s = SESSION(self);
    arl_ns now = clock_now();

    link_close(s);
    arl_disconnected(s->engine, now);
    events_take(s, now, NULL);
    Py_RETURN_NONE;
}

/* _unreachable(final, age): what began so many seconds ago has failed, since the server is away: arl_unreachable. */
static PyObject *session_unreachable(PyObject *self, PyObject *args)
{
    GUARD;
    struct session *s = SESSION(self);
    arl_ns now = clock_now();
    double age;
    int final;

    if (!PyArg_ParseTuple(args, "pd:_unreachable", &final, &age))
        return NULL;
    if (session_has_ended(s))
        Py_RETURN_NONE;
    arl_unreachable(s->engine, final != 0, now - ns_of(age), now);
    dispatch_input(s, now);
    Py_RETURN_NONE;
}

/* _retire(): nothing new finds it, every wait and hold ends; what is owed is still sent. */
static PyObject *session_retire(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    struct session *s = SESSION(self);
    arl_ns now = clock_now();

    if (session_has_ended(s))
        Py_RETURN_NONE;
    s->life = SESSION_RETIRED;
    arl_close(s->engine, now);
    dispatch_input(s, now);
    Py_RETURN_NONE;
}

/* _abandon(): the loop ends, and what is not renewed stays on the server until it expires. */
static PyObject *session_abandon(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    struct session *s = SESSION(self);
    arl_ns now = clock_now();

    arl_abandon_all(s->engine, now);
    dispatch_input(s, now);
    Py_RETURN_NONE;
}

/* _end(): for good; the transport is session.py's to close. */
static PyObject *session_end(PyObject *self, PyObject *unused)
{
    GUARD;
    struct session *s = SESSION(self);
    arl_ns now = clock_now();

    if (session_has_ended(s))
        Py_RETURN_NONE;
    s->life = SESSION_ENDED;
    session_delist(s);
    arl_close(s->engine, now);
    Py_XDECREF(session_disconnected(self, unused));
    arl_unreachable(s->engine, true, now, now); /* nobody waits for an answer any more */
    dispatch_input(s, now);
    Py_RETURN_NONE;
}

static PyObject *session_is_idle_method(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    return PyBool_FromLong(session_is_idle(SESSION(self)));
}

static PyObject *session_is_busy_method(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    return PyBool_FromLong(session_is_busy(SESSION(self)));
}

static PyObject *session_wants(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    return PyBool_FromLong(!session_has_ended(SESSION(self)) && SESSION(self)->wanted);
}

/* _dial_limit(): seconds that a dial, or a pause between two, may take; infinite where nothing is held. */
static PyObject *session_dial_limit(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    arl_ns limit = arl_dial_limit(SESSION(self)->engine, clock_now());

    return PyFloat_FromDouble(seconds_of(limit));
}

static PyObject *session_counts(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    struct session *s = SESSION(self);
    struct arl_status n;

    arl_get_status(s->engine, &n);
    return Py_BuildValue("{sn sn sn sK sK sK sK sK sK sK sK sK sK sK sK sK}", "waiting_now",
                         (Py_ssize_t)n.waiting, "queued_now", (Py_ssize_t)n.queued, "held_now",
                         (Py_ssize_t)n.held, "acquired", n.acquired, "handed_off", n.handed_off, "granted",
                         n.granted, "released", n.released, "given_up", n.given_up, "tries", n.tries,
                         "polled", n.polled, "renewals", n.renewals, "standby_renewals", n.standby_renewals,
                         "lost", n.lost, "reconnects", s->connections - (s->connections > 0), "bytes_in",
                         s->bytes_in, "bytes_out", s->bytes_out);
}

/* _is_wanted(name): does a lock wait for this name? */
static PyObject *session_is_wanted(PyObject *self, PyObject *name)
{
    GUARD;
    Py_ssize_t length;
    const char *text = PyUnicode_AsUTF8AndSize(name, &length);

    return text == NULL ? NULL : PyBool_FromLong(arl_is_wanted(SESSION(self)->engine, text, (size_t)length));
}

/* ---- called by the standby thread, from there ---- */

/* _overdue(take): (seconds until the next look, [(name, value, token, ttl, sent_at), ..]): the leases that the loop has
 * not renewed in time, taken where `take` is true. Times of the list are nanoseconds, for _renewed. */
static PyObject *session_overdue(PyObject *self, PyObject *take)
{
    GUARD;
    struct session *s = SESSION(self);
    PyObject *taken = PyList_New(0), *one;
    arl_ns now = clock_now(), next = ARL_NEVER;
    struct arl_command command;
    char value[RESP_VALUE_MAX];

    if (!session_has_ended(s))
        next = arl_overdue(s->engine, now, NULL);
    while (taken != NULL && take == Py_True && next <= now) {
        next = arl_overdue(s->engine, now, &command);
        if (next > now)
            break;
        one = Py_BuildValue("(y#y#y#LL)", command.key, (Py_ssize_t)command.key_length, value,
                            (Py_ssize_t)resp_value(&s->output, command.token, value), command.token,
                            (Py_ssize_t)ARL_TOKEN_SIZE, (long long)command.ttl, (long long)command.sent_at);
        if (one == NULL || PyList_Append(taken, one) < 0)
            Py_CLEAR(taken);
        Py_XDECREF(one);
    }
    s->standby_looks = next;
    if (taken == NULL)
        return NULL;
    return Py_BuildValue("(dN)", next <= now ? 0.0 : seconds_of(next == ARL_NEVER ? next : next - now),
                         taken);
}

/* _renewed(lease, answer): what came of a lease that was taken: 1 renewed, 0 another's, -1 gone; None: not known. */
static PyObject *session_renewed(PyObject *self, PyObject *args)
{
    GUARD;
    struct session *s = SESSION(self);
    struct arl_command command = {.verb = ARL_RENEW};
    Py_ssize_t key_length, value_length, token_length;
    const char *value, *token;
    long long ttl, sent_at;
    PyObject *answer;
    long number = 0;

    if (!PyArg_ParseTuple(args, "(y#y#y#LL)O:_renewed", &command.key, &key_length, &value, &value_length,
                          &token, &token_length, &ttl, &sent_at, &answer))
        return NULL;
    if (answer != Py_None)
        number = PyLong_AsLong(answer);
    if (number == -1 && PyErr_Occurred())
        return NULL;
    command.key_length = (size_t)key_length;
    command.token = (const uint8_t *)token;
    command.ttl = ttl;
    command.sent_at = sent_at;
    arl_renewed(s->engine, &command, answer == Py_None ? ARL_UNSURE : ARL_ANSWERED, number, clock_now());
    Py_RETURN_NONE;
}

/* _quiet(): seconds since the loop last ran code of this session. */
static PyObject *session_quiet(PyObject *self, PyObject *Py_UNUSED(unused))
{
    GUARD;
    return PyFloat_FromDouble(seconds_of(clock_now() - SESSION(self)->ran));
}

PyMethodDef session_methods[] = {
    {"get_buffer", session_get_buffer, METH_O, NULL},
    {"buffer_updated", session_buffer_updated, METH_O, NULL},
    {"pause_writing", session_pause_writing, METH_NOARGS, NULL},
    {"resume_writing", session_resume_writing, METH_NOARGS, NULL},
    {"_reply", session_reply, METH_VARARGS, NULL},
    {"_redirected", session_redirected, METH_VARARGS, NULL},
    {"_flush", session_flush, METH_NOARGS, NULL},
    {"_tick", session_tick, METH_NOARGS, NULL},
    {"_connected", session_connected, METH_VARARGS, NULL},
    {"_disconnected", session_disconnected, METH_NOARGS, NULL},
    {"_unreachable", session_unreachable, METH_VARARGS, NULL},
    {"_retire", session_retire, METH_NOARGS, NULL},
    {"_abandon", session_abandon, METH_NOARGS, NULL},
    {"_end", session_end, METH_NOARGS, NULL},
    {"_is_idle", session_is_idle_method, METH_NOARGS, NULL},
    {"_is_busy", session_is_busy_method, METH_NOARGS, NULL},
    {"_wants", session_wants, METH_NOARGS, NULL},
    {"_dial_limit", session_dial_limit, METH_NOARGS, NULL},
    {"_is_wanted", session_is_wanted, METH_O, NULL},
    {"_counts", session_counts, METH_NOARGS, NULL},
    {"_overdue", session_overdue, METH_O, NULL},
    {"_renewed", session_renewed, METH_VARARGS, NULL},
    {"_quiet", session_quiet, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};
