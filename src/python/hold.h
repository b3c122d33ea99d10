/* hold.h - one acquisition of one key: its lease and its owner. */
#ifndef PYTHON_HOLD_H
#define PYTHON_HOLD_H

#include "python/objects.h"

/* A hold of the Python class KeyHold that is not acquired yet. New reference; NULL with an exception. */
struct hold *hold_new(struct module_state *state, PyTypeObject *type, PyObject *redis, PyObject *name,
                      PyObject *options);

/* For how long (ns) the lease is certain; 0 if it is not held. No I/O; any thread. */
arl_ns hold_remaining(struct hold *hold);

/* The name without Redisson's prefix. New reference; NULL with an exception. */
PyObject *hold_key(const struct hold *hold);

/* `owner` is a task, which is referenced weakly, a thread ID, or None. 0, or -1 with an exception. */
int hold_set_owner(struct hold *hold, PyObject *owner);

/* The owner, only to be compared; NULL if there is none or the task was collected. */
const void *hold_owner(const struct hold *hold);

/* Do both have an owner, and the same one? */
bool hold_shares_owner(const struct hold *hold, const struct hold *other);

/* 0, or -1 with RuntimeError if it is held on another event loop than the running one. */
int hold_check_loop(struct hold *hold);

/* Points want->key at the key's bytes. Returns a new reference to their owner; NULL with an exception. */
PyObject *hold_encode_key(const struct hold *hold, const struct session *s, struct arl_want *want);

/* Starts the release of a key that a lapsed timed hold has left to the server: once, and not in a forked child. With
 * `later` it starts in the loop's next iteration, and any thread may call. 0, or -1 with an exception. */
int hold_release_lapsed(struct hold *hold, bool later);

#endif
