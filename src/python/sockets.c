#include "python/compat.h" /* first: Python.h declares the system's extensions despite -std=c11 */

#include "python/sockets.h"

#ifdef _WIN32
#include <winsock2.h>

static ptrdiff_t outcome(int count)
{
    if (count > 0)
        return count;
    return count < 0 && WSAGetLastError() == WSAEWOULDBLOCK ? SOCKET_AGAIN : SOCKET_BROKEN;
}

ptrdiff_t socket_send(socket_handle socket, const char *bytes, size_t length)
{
    return outcome(send((SOCKET)socket, bytes, (int)length, 0));
}

ptrdiff_t socket_receive(socket_handle socket, char *bytes, size_t room)
{
    return outcome(recv((SOCKET)socket, bytes, (int)room, 0));
}
#else
#include <errno.h>
#include <sys/socket.h>

#ifndef MSG_NOSIGNAL /* macOS, where we send only to a peer that never closes */
#define MSG_NOSIGNAL 0
#endif

static ptrdiff_t outcome(ssize_t count)
{
    if (count > 0)
        return count;
    return count < 0 && (errno == EAGAIN || errno == EINTR) ? SOCKET_AGAIN : SOCKET_BROKEN;
}

ptrdiff_t socket_send(socket_handle socket, const char *bytes, size_t length)
{
    return outcome(send((int)socket, bytes, length, MSG_DONTWAIT | MSG_NOSIGNAL));
}

ptrdiff_t socket_receive(socket_handle socket, char *bytes, size_t room)
{
    return outcome(recv((int)socket, bytes, room, MSG_DONTWAIT));
}
#endif

#ifdef __linux__
#include <poll.h>
#include <sys/epoll.h>

static bool control(int set, int operation, socket_handle socket, uint32_t events)
{
    struct epoll_event event = {.events = events, .data.u64 = (uint64_t)socket};

    return epoll_ctl(set, operation, (int)socket, &event) == 0;
}

int socket_set_new(void)
{
    return epoll_create1(EPOLL_CLOEXEC);
}

bool socket_set_add(int set, socket_handle socket)
{
    return control(set, EPOLL_CTL_ADD, socket, EPOLLIN);
}

void socket_set_remove(int set, socket_handle socket)
{
    (void)control(set, EPOLL_CTL_DEL, socket, 0);
}

/* epoll always reports a broken socket. Without EPOLLONESHOT, the loop would spin until the socket is unmuted. */
void socket_set_mute(int set, socket_handle socket, bool muted)
{
    (void)control(set, EPOLL_CTL_MOD, socket, muted ? EPOLLONESHOT : EPOLLIN);
}

int socket_set_ready(int set, socket_handle *ready)
{
    struct epoll_event events[SOCKET_SET_BATCH];
    int count = epoll_wait(set, events, SOCKET_SET_BATCH, 0);

    for (int i = 0; i < count; i++)
        ready[i] = (socket_handle)events[i].data.u64;
    return count < 0 ? 0 : count;
}

bool socket_wait(socket_handle socket, arl_ns time)
{
    struct pollfd wanted = {.fd = (int)socket, .events = POLLIN};

    return time > 0 && poll(&wanted, 1, (int)((time + ARL_MS - 1) / ARL_MS)) > 0;
}
#else
int socket_set_new(void)
{
    return -1;
}

bool socket_set_add(int Py_UNUSED(set), socket_handle Py_UNUSED(socket))
{
    return false;
}

void socket_set_remove(int Py_UNUSED(set), socket_handle Py_UNUSED(socket))
{
}

void socket_set_mute(int Py_UNUSED(set), socket_handle Py_UNUSED(socket), bool Py_UNUSED(muted))
{
}

int socket_set_ready(int Py_UNUSED(set), socket_handle *Py_UNUSED(ready))
{
    return 0;
}

bool socket_wait(socket_handle Py_UNUSED(socket), arl_ns Py_UNUSED(time))
{
    return false;
}
#endif
