/* hold.h - one acquisition of one key: its lease and its owner. */
#ifndef PYTHON_HOLD_H
#define PYTHON_HOLD_H

#include "python/objects.h"

/* Creates an unacquired hold of the Python class KeyHold. Returns a new reference, or NULL with an
 * exception. */
struct hold *hold_new(struct module_state *state, PyTypeObject *type, PyObject *redis, PyObject *name,
                      PyObject *options);

/* Returns how long (ns) the lease remains valid, or 0 if it is not held. No I/O; any thread. */
arl_ns hold_remaining(struct hold *hold);

/* Returns the name without Redisson's prefix: a new reference, or NULL with an exception. */
PyObject *hold_key(const struct hold *hold);

/* Sets the owner: a task (referenced weakly), a thread ID, or None. Returns 0, or -1 with an exception. */
int hold_set_owner(struct hold *hold, PyObject *owner);

/* Returns the owner, for comparison only; NULL if there is none or the task was collected. */
const void *hold_owner(const struct hold *hold);

/* Returns whether both holds have an owner, and it is the same. */
bool hold_shares_owner(const struct hold *hold, const struct hold *other);

/* Returns 0, or -1 with RuntimeError if the hold is held on an event loop other than the running one. */
int hold_check_loop(struct hold *hold);

/* Points options->key at the key's bytes. Returns a new reference to the object that owns them, or NULL with
 * an exception. */
PyObject *hold_encode_key(const struct hold *hold, const struct session *s,
                          struct arl_acquire_options *options);

/* Starts the release of a key that a lapsed timed hold has left to expire: at most once, and never in a
 * forked child. With `later`, the release starts in the loop's next iteration, and any thread may call this.
 * Returns 0, or -1 with an exception. */
int hold_release_lapsed(struct hold *hold, bool later);

#endif
