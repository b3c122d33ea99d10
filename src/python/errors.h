/* errors.h - stores error replies by request number, so that each lock raises the error about its own key. */
#ifndef PYTHON_ERRORS_H
#define PYTHON_ERRORS_H

#include "python/objects.h"

/* Stores `error` (borrowed) as the reply to `request`. May run finalizers. Sets no exception: if out of
 * memory, the error is later reported without its text. */
void errors_keep(struct session *session, uint32_t request, PyObject *error);

/* Returns the stored reply to `request` (borrowed), or NULL. */
PyObject *errors_get(const struct session *session, uint32_t request);

/* Returns the error reply that caused the handle's latest event (borrowed), or NULL. Runs no Python code and
 * sets no exception. */
PyObject *errors_find(const struct session *session, const struct arl_handle *handle);

/* Periodically discards the replies that no lock can raise any more, because a relay's exceptions keep the
 * application's frames alive. May run finalizers. */
void errors_expire(struct session *session, arl_ns now);

#endif
