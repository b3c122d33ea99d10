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

/* The way to a server: a ServerAccess of _session/rescue.py, whose bytes it borrows. */
struct access {
    struct tls_settings tls;
    struct net_settings peer; /* may point to `tls` */
    struct rescue_settings settings;
    PyObject *setup, *term_key; /* these back `settings` */
};

/* Returns false with an exception. */
static bool read_access(PyObject *access, struct access *out)
{
    PyObject *path, *tls;

    *out = (struct access){.settings = {.now = clock_now, .precondition_of = precondition_of}};
    if (!PyArg_ParseTuple(access, "iSOSiS", &out->peer.socket, &path, &tls, &out->setup,
                          &out->settings.setup_count, &out->term_key) ||
        (tls != Py_None && !read_tls(tls, &out->tls)))
        return false;
    out->peer.path = PyBytes_AS_STRING(path);
    out->peer.path_length = (size_t)PyBytes_GET_SIZE(path);
    out->peer.tls = tls == Py_None ? NULL : &out->tls;
    out->settings.setup = bytes_of(out->setup);
    out->settings.term_key = bytes_of(out->term_key);
    return true;
}

PyObject *rescuing_begin(PyObject *self, PyObject *tuple)
{
    GUARD;
    struct session *s = SESSION(self);
    const char *problem = "the session has closed";
    struct arl_status status;
    struct access access;

    if (!read_access(tuple, &access))
        return NULL;
    access.settings.engine = s->engine;
    access.settings.label = bytes_of(s->label);
    access.settings.replicas = s->replicas;
    rescuing_end(s);
    if (session_has_ended(s) ||
        (s->rescue = rescue_target_new(&access.settings, &access.peer, &problem)) == NULL)
        return PyUnicode_FromString(problem);
    s->rescue_setup = Py_NewRef(access.setup);
    s->rescue_term_key = Py_NewRef(access.term_key);
    arl_get_status(s->engine, &status);
    if (status.held > 0)
        rescue_check_by(s->rescue, 0);
    Py_RETURN_NONE;
}

PyObject *rescuing_try(PyObject *Py_UNUSED(module), PyObject *args)
{
    static const uint8_t unused_token[ARL_TOKEN_SIZE];
    struct arl_command renewal = {.verb = ARL_RENEW, .with_text = true, .token = unused_token, .ttl = ARL_MS};
    const char *problem = NULL;
    struct access access;
    Py_ssize_t key_length;
    PyObject *tuple;

    if (!PyArg_ParseTuple(args, "Oy#:_try_rescue", &tuple, &renewal.key, &key_length) ||
        !read_access(tuple, &access))
        return NULL;
    renewal.key_length = (size_t)key_length;
    access.settings.trial = &renewal;
    PyThreadState *thread = PyEval_SaveThread();
    const enum arl_rescue_failure failure = rescue_try(&access.settings, &access.peer, &problem);
    PyEval_RestoreThread(thread);
    return Py_BuildValue("iz", (int)failure, problem);
}

void rescuing_end(struct session *s)
{
    if (!session_is_covered_by_rescue(s))
        return;
    s->rescue_to_log |= rescue_take_notice(s->rescue);
    rescue_target_del(s->rescue);
    s->rescue = NULL;
    Py_CLEAR(s->rescue_setup);
    Py_CLEAR(s->rescue_term_key);
}
