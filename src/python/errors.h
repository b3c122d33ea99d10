/* errors.h - error replies, kept by request number so that each lock raises the one about its own key. */
#ifndef PYTHON_ERRORS_H
#define PYTHON_ERRORS_H

#include "python/objects.h"

/* Keeps `error` (borrowed) as the reply to `request`. May run finalizers. Sets no exception: without memory
 * the error is later reported without its text. */
void errors_keep(struct session *session, uint32_t request, PyObject *error);

/* The reply that is kept for `request`, borrowed, or NULL. */
PyObject *errors_get(const struct session *session, uint32_t request);

/* The error reply behind the handle's latest event, borrowed, or NULL. Runs no Python code and sets no
 * exception. */
PyObject *errors_find(const struct session *session, const struct arl_handle *handle);

/* Discards, now and then, the replies that no lock can raise any more: a relay's exceptions keep the
 * application's frames alive. May run finalizers. */
void errors_expire(struct session *session, arl_ns now);

#endif
