/* The cached constructor of Redisson and Lock. The options that __init__ derived from some arguments are reused for
 * later calls with the same arguments, whatever their client, key and `carry` are. Other calls go through __init__.
 *
 * A constructor in Python that remembers what it has checked (functools.lru_cache) takes 1.9 us instead of 0.3, and
 * 50 tasks need 1.4 times the processor time for each lock. */
#include "python/objects.h"
#include "python/signals.h"

#include <string.h>

#define MAX_POSITIONAL 6       /* the seventh is `carry`, in one of the classes */
#define MAX_PATTERN 32         /* pointers */
#define PATTERN_PER_ARGUMENT 2 /* its name and its value */
#define PATTERN_PER_CALL 5     /* the class, and what describes the client */
#define MAX_CACHED 32          /* patterns */
#define MAX_KEY 512            /* characters; above that __init__ counts the bytes */

/* A call of the class. Its pattern is what the options depend on: types, names, and the other arguments. */
struct constructor_call {
    PyObject *redis, *key, *carry;  /* the arguments that differ from lock to lock, borrowed */
    PyObject *pool;                 /* of the client, owned */
    PyObject *connection_class;     /* owned */
    PyObject *execute;              /* execute_command of the client, owned */
    PyObject *pattern[MAX_PATTERN]; /* borrowed */
    size_t length;                  /* of the pattern */
};

/* ---- what the options depend on ---- */

/* Returns the field for the argument with this position or name, or NULL unless it differs from lock to
 * lock. */
static PyObject **varying_field(struct constructor_call *call, Py_ssize_t position, PyObject *name)
{
    if (name == NULL)
        return position == 0 ? &call->redis : position == 1 ? &call->key : NULL;
    if (PyUnicode_CompareWithASCIIString(name, "redis") == 0)
        return &call->redis;
    if (PyUnicode_CompareWithASCIIString(name, "key") == 0 ||
        PyUnicode_CompareWithASCIIString(name, "name") == 0)
        return &call->key;
    return PyUnicode_CompareWithASCIIString(name, "carry") == 0 ? &call->carry : NULL;
}

/* Returns whether the value is immutable, so that its identity can be part of a pattern. */
static bool is_constant(PyObject *value)
{
    return value == Py_None || PyBool_Check(value) || PyLong_CheckExact(value) || PyFloat_CheckExact(value) ||
           PyUnicode_CheckExact(value);
}

/* Returns a new reference, or None if there is no such attribute: a cluster client has no pool. */
static PyObject *attribute(struct module_state *state, PyObject *object, PyObject *name)
{
    PyObject *value = PyObject_GetAttr(object, name);

    if (value != NULL)
        return value;
    signals_clear(state);
    return Py_NewRef(Py_None);
}

/* Fills in `call`. Returns false, without an exception, if __init__ must check the arguments each time. */
static bool read_call(struct constructor_call *call, struct module_state *state, PyObject *type,
                      PyObject *const *args, Py_ssize_t positional, PyObject *keywords)
{
    Py_ssize_t count = positional + (keywords == NULL ? 0 : PyTuple_GET_SIZE(keywords));
    PyObject *blank = type; /* any object that can be neither a name nor a constant */

    if (positional > MAX_POSITIONAL || PATTERN_PER_ARGUMENT * count + PATTERN_PER_CALL > MAX_PATTERN)
        return false;
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *name = i < positional ? NULL : PyTuple_GET_ITEM(keywords, i - positional);
        PyObject **place = varying_field(call, i, name);
        const bool varies = place != NULL, is_given_twice = varies && *place != NULL;

        if (is_given_twice || (!varies && !is_constant(args[i])))
            return false;
        if (varies)
            *place = args[i];
        call->pattern[call->length++] = name == NULL ? blank : name;
        call->pattern[call->length++] = varies ? blank : args[i];
    }
    if (call->redis == NULL)
        return false;
    call->pool = attribute(state, call->redis, state->str_connection_pool);
    call->connection_class = attribute(state, call->pool, state->str_connection_class);
    call->pattern[call->length++] = type;
    call->pattern[call->length++] = (PyObject *)Py_TYPE(call->redis);
    call->pattern[call->length++] = (PyObject *)Py_TYPE(call->pool);
    call->pattern[call->length++] = call->connection_class;
    /* A replaced method may rewrite keys. Neither the function nor the type keeps the client alive. */
    call->execute = attribute(state, call->redis, state->str_execute_command);
    call->pattern[call->length++] = PyMethod_Check(call->execute) ? PyMethod_GET_FUNCTION(call->execute)
                                                                  : (PyObject *)Py_TYPE(call->execute);
    return true;
}

/* ---- the cache: a list of tuples ---- */

enum { CACHED_OPTIONS, CACHED_PREFIX, CACHED_PATTERN };

/* Returns the call's cache entry (borrowed), or NULL. */
static PyObject *look_up(const struct module_state *state, const struct constructor_call *call)
{
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(state->options_cache); i++) {
        PyObject *entry = PyList_GET_ITEM(state->options_cache, i),
                 *pattern = PyTuple_GET_ITEM(entry, CACHED_PATTERN);

        if ((size_t)PyTuple_GET_SIZE(pattern) == call->length &&
            memcmp(&PyTuple_GET_ITEM(pattern, 0), call->pattern, call->length * sizeof(PyObject *)) == 0)
            return entry;
    }
    return NULL;
}

/* Such a pool may be one for replicas, which __init__ rejects. */
static bool is_sentinel_pool(struct module_state *state, PyObject *pool)
{
    PyObject *is_master = PyObject_GetAttrString(pool, "is_master");

    signals_clear(state);
    Py_XDECREF(is_master);
    return is_master != NULL;
}

/* Returns 0, or -1 with an exception. */
static int add_to_cache(struct module_state *state, const struct constructor_call *call,
                        const struct lock *lock)
{
    GUARD;
    PyObject *pattern, *entry;
    int result;

    if (!lock_is_initialized(lock) || lock->customized || state_uses_test_server(state) ||
        is_sentinel_pool(state, call->pool))
        return 0;
    pattern = PyTuple_New((Py_ssize_t)call->length);
    for (size_t i = 0; pattern != NULL && i < call->length; i++)
        PyTuple_SET_ITEM(pattern, i, Py_NewRef(call->pattern[i]));
    entry = Py_BuildValue(
        "(ONN)", lock->options,
        PyUnicode_Substring(lock->name, 0, ((struct options *)lock->options)->prefix_length), pattern);
    result = entry == NULL ? -1 : PyList_Insert(state->options_cache, 0, entry);
    Py_XDECREF(entry);
    return result < 0 ? -1 : PyList_SetSlice(state->options_cache, MAX_CACHED, PY_SSIZE_T_MAX, NULL);
}

/* ---- constructing ---- */

/* Returns a new reference to the key with its prefix, or NULL without an exception. */
static PyObject *name_of(PyObject *prefix, PyObject *key)
{
    PyObject *name = NULL;

    if (key != NULL && PyUnicode_CheckExact(key) && PyUnicode_GET_LENGTH(key) > 0 &&
        PyUnicode_GET_LENGTH(key) <= MAX_KEY)
        name = PyUnicode_Concat(prefix, key);
    if (name != NULL && PyUnicode_AsUTF8AndSize(name, &(Py_ssize_t){0}) == NULL)
        Py_CLEAR(name);
    PyErr_Clear();
    return name;
}

/* Creates a lock from a cache entry. Returns NULL without an exception if __init__ must check the key. */
static PyObject *construct_from_cache(struct module_state *state, PyTypeObject *type,
                                      const struct constructor_call *call, PyObject *entry)
{
    PyObject *name;
    struct lock *lock = NULL;

    Py_INCREF(entry); /* finalizers may run below, and create locks too */
    name = name_of(PyTuple_GET_ITEM(entry, CACHED_PREFIX), call->key);
    if (name != NULL)
        lock = (struct lock *)type->tp_alloc(type, 0);
    if (lock != NULL) {
        lock->state = state;
        lock->options = Py_NewRef(PyTuple_GET_ITEM(entry, CACHED_OPTIONS));
        lock->name = Py_NewRef(name);
        lock->redis = Py_NewRef(call->redis);
        lock->carry = Py_NewRef(call->carry == NULL ? Py_None : call->carry);
    }
    Py_XDECREF(name);
    Py_DECREF(entry);
    return (PyObject *)lock;
}

/* Calls __new__ and then __init__, like `type(...)`. */
static PyObject *construct(PyObject *type, PyObject *const *args, size_t nargsf, PyObject *keywords)
{
    PyObject *call = PyObject_GetAttrString(type, "__call__"), *lock;

    lock = call == NULL ? NULL : PyObject_Vectorcall(call, args, nargsf, keywords);
    Py_XDECREF(call);
    return lock;
}

/* Returns whether the class has its original __init__ and no __new__. unittest.mock may have replaced
 * them. */
static bool init_is_plain(struct module_state *state, PyTypeObject *type)
{
    PyObject *init = attribute(state, (PyObject *)type, state->str_init);

    Py_DECREF(init);
    return init == PyDict_GetItemWithError(state->inits, (PyObject *)type) &&
           type->tp_new == type->tp_base->tp_new;
}

static PyObject *construct_cached(PyObject *type, PyObject *const *args, size_t nargsf, PyObject *keywords)
{
    struct module_state *state = state_of_type((PyTypeObject *)type);
    struct constructor_call call = {.redis = NULL};
    PyObject *entry, *lock = NULL;
    bool is_cacheable;

    if (state == NULL || state_check(state) < 0)
        return NULL;
    is_cacheable = init_is_plain(state, (PyTypeObject *)type) &&
                   read_call(&call, state, type, args, PyVectorcall_NARGS(nargsf), keywords);
    {
        GUARD;
        entry = is_cacheable ? look_up(state, &call) : NULL;
        if (entry != NULL)
            lock = construct_from_cache(state, (PyTypeObject *)type, &call, entry);
    }
    if (lock == NULL && !PyErr_Occurred()) {
        lock = construct(type, args, nargsf, keywords);
        if (lock != NULL && is_cacheable && entry == NULL &&
            add_to_cache(state, &call, (struct lock *)lock) < 0)
            Py_CLEAR(lock);
    }
    Py_XDECREF(call.execute);
    Py_XDECREF(call.pool);
    Py_XDECREF(call.connection_class);
    return lock;
}

/* Each class registers separately, because tp_vectorcall is not inherited. */
PyObject *lock_cache_constructor(PyObject *module, PyObject *type)
{
    struct module_state *state = PyModule_GetState(module);
    PyObject *init = PyObject_GetAttr(type, state->str_init);
    int result = init == NULL ? -1 : PyDict_SetItem(state->inits, type, init);

    Py_XDECREF(init);
    if (result < 0)
        return NULL;
    ((PyTypeObject *)type)->tp_vectorcall = construct_cached;
    Py_RETURN_NONE;
}
