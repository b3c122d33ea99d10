#include "python/rescuing.h"

static struct rescue_bytes bytes_of(PyObject *bytes)
{
    if (bytes == NULL)
        return (struct rescue_bytes){NULL, 0};
    return (struct rescue_bytes){PyBytes_AS_STRING(bytes), (size_t)PyBytes_GET_SIZE(bytes)};
}

/* Runs on the rescue thread. The hold lives as long as its handle, and the bytes are immutable. */
static struct rescue_bytes precondition_of(const void *owner)
{
    return bytes_of(((const struct hold *)owner)->precondition);
}

/* Reads a TlsSettings of _transport/peer.py, whose strings *out borrows. Returns false with an exception. */
static bool read_tls(PyObject *tls, struct tls_settings *out)
{
    Py_ssize_t pin_size;

    if (!PyArg_ParseTuple(tls, "yksy#lsyyy", &out->module, &out->library_version, &out->server_name,
                          &out->pin, &pin_size, &out->min_version, &out->ciphers, &out->certificate_file,
                          &out->key_file, &out->key_password))
        return false;
    if (pin_size != TLS_PIN_SIZE)
        PyErr_SetString(PyExc_ValueError, "the pin must be a SHA-256 digest");
    return pin_size == TLS_PIN_SIZE;
}

/* Returns NULL, or the problem. */
static const char *cover(struct session *s, const struct net_settings *peer, PyObject *setup, int setup_count)
{
    const struct rescue_settings settings = {.engine = s->engine,
                                             .setup = bytes_of(setup),
                                             .setup_count = setup_count,
                                             .label = bytes_of(s->label),
                                             .term_key = bytes_of(s->term_key),
                                             .replicas = s->replicas,
                                             .now = clock_now,
                                             .precondition_of = precondition_of};
    const char *problem = "the connection has closed";
    struct arl_status status;

    rescuing_end(s);
    if (s->link.write == NULL || session_has_ended(s) ||
        (s->rescue = rescue_target_new(&settings, peer, &problem)) == NULL)
        return problem;
    s->rescue_setup = Py_NewRef(setup);
    arl_get_status(s->engine, &status);
    if (status.held > 0)
        rescue_check_by(s->rescue, 0);
    return NULL;
}

/* Like `cover`, for a target that is never checked. */
static const char *try_peer(const struct net_settings *peer)
{
    const char *problem;
    struct rescue_target *target =
        rescue_target_new(&(struct rescue_settings){.engine = NULL}, peer, &problem);

    if (target == NULL)
        return problem;
    rescue_target_del(target);
    return NULL;
}

PyObject *rescuing_begin(PyObject *module, PyObject *args)
{
    GUARD;
    struct module_state *state = PyModule_GetState(module);
    struct tls_settings tls_settings;
    PyObject *session, *path, *tls, *setup;
    int socket, setup_count;

    if (state_check(state) < 0 ||
        !PyArg_ParseTuple(args, "OiSOSi:_allow_rescue", &session, &socket, &path, &tls, &setup,
                          &setup_count) ||
        (tls != Py_None && !read_tls(tls, &tls_settings)))
        return NULL;
    if (session != Py_None && !PyObject_TypeCheck(session, (PyTypeObject *)state->session_type))
        return PyErr_Format(PyExc_TypeError, "expected a session or None");
    const struct net_settings peer = {.socket = socket,
                                      .path = PyBytes_AS_STRING(path),
                                      .path_length = (size_t)PyBytes_GET_SIZE(path),
                                      .tls = tls == Py_None ? NULL : &tls_settings};
    return Py_BuildValue("z", session == Py_None ? try_peer(&peer)
                                                 : cover(SESSION(session), &peer, setup, setup_count));
}

void rescuing_end(struct session *s)
{
    if (s->rescue == NULL)
        return;
    s->rescued |= rescue_take_notice(s->rescue);
    rescue_target_del(s->rescue);
    s->rescue = NULL;
    Py_CLEAR(s->rescue_setup);
}
