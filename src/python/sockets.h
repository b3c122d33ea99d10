/* sockets.h - system calls on non-blocking sockets that Python has opened. None of them runs Python code. */
#ifndef PYTHON_SOCKETS_H
#define PYTHON_SOCKETS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "core/ticks.h"

typedef intptr_t socket_handle; /* the result of socket.fileno() */

enum { SOCKET_AGAIN = -1, SOCKET_BROKEN = -2 };

/* These keep the GIL. They return a number of bytes above 0, or one of the above. The end of the stream is broken. */
ptrdiff_t socket_send(socket_handle socket, const char *bytes, size_t length);
ptrdiff_t socket_receive(socket_handle socket, char *bytes, size_t room);

/* ---- only on Linux: elsewhere no set can be created, so the rest is never called ---- */

/* A set of sockets, as a descriptor that is readable while one of them is. -1: it cannot be created. */
int socket_set_new(void);

/* False: the socket could not be added. */
bool socket_set_add(int set, socket_handle socket);
void socket_set_remove(int set, socket_handle socket);

/* A muted socket does not make the set readable, except once when it breaks. */
void socket_set_mute(int set, socket_handle socket, bool muted);

#define SOCKET_SET_BATCH 32

/* Fills in up to SOCKET_SET_BATCH sockets that are readable now, and returns how many. */
int socket_set_ready(int set, socket_handle *ready);

/* Sleeps until the socket is readable; release the GIL first. False: the time (ns) is over, or a signal has arrived. */
bool socket_wait(socket_handle socket, arl_ns time);

#endif
