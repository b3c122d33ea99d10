/* sockets.h - system calls on non-blocking sockets that Python has opened. None of them runs Python code. */
#ifndef PYTHON_SOCKETS_H
#define PYTHON_SOCKETS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "core/ticks.h"

typedef intptr_t socket_handle; /* the result of socket.fileno() */

enum { SOCKET_AGAIN = -1, SOCKET_BROKEN = -2 };

/* These keep the GIL. They return a positive byte count, SOCKET_AGAIN or SOCKET_BROKEN. The end of the stream
 * counts as SOCKET_BROKEN. */
ptrdiff_t socket_send(socket_handle socket, const char *bytes, size_t length);
ptrdiff_t socket_receive(socket_handle socket, char *bytes, size_t room);

/* ---- Linux only: elsewhere socket_set_new fails, so the other functions are never called ---- */

/* Creates a socket set: a descriptor that is readable while any of its sockets is. Returns -1 on failure. */
int socket_set_new(void);

/* Returns false if the socket could not be added. */
bool socket_set_add(int set, socket_handle socket);
void socket_set_remove(int set, socket_handle socket);

/* A muted socket does not make the set readable, except once when it breaks. */
void socket_set_mute(int set, socket_handle socket, bool muted);

#define SOCKET_SET_BATCH 32

/* Stores up to SOCKET_SET_BATCH readable sockets in `ready`, and returns their number. */
int socket_set_ready(int set, socket_handle *ready);

/* Sleeps until the socket is readable; release the GIL first. Returns false after `time` (ns) or a signal. */
bool socket_wait(socket_handle socket, arl_ns time);

#endif
