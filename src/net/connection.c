#define _GNU_SOURCE /* POSIX, despite -std=c11 */
#include "net/connection.h"

#ifndef _WIN32
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#ifndef SOCK_CLOEXEC /* macOS */
#define SOCK_CLOEXEC 0
#endif

struct net_peer {
    union {
        struct sockaddr any;
        struct sockaddr_un local;
        struct sockaddr_storage storage;
    } address;
    socklen_t address_length;
    struct tls_context *tls; /* owned, or NULL */
};

/* Returns NULL, or the problem. */
static const char *find_address(struct net_peer *peer, const struct net_settings *settings)
{
    struct sockaddr_un *local = &peer->address.local;

    peer->address_length = sizeof(peer->address);
    if (getpeername(settings->socket, &peer->address.any, &peer->address_length) != 0)
        return "the connection has closed";
    if (peer->address.any.sa_family != AF_UNIX)
        return NULL;
    if (settings->path_length == 0 || settings->path_length >= sizeof(local->sun_path))
        return "the absolute path of the Unix socket is unknown or too long";
    *local = (struct sockaddr_un){.sun_family = AF_UNIX};
    memcpy(local->sun_path, settings->path, settings->path_length);
    peer->address_length = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + settings->path_length);
    return NULL;
}

struct net_peer *net_peer_new(const struct net_settings *settings, const char **problem)
{
    struct net_peer *peer = calloc(1, sizeof(*peer));

    *problem = peer == NULL ? "there is no memory" : find_address(peer, settings);
    if (*problem == NULL && settings->tls != NULL)
        peer->tls = tls_context_new(settings->tls, problem);
    if (*problem == NULL)
        return peer;
    free(peer);
    return NULL;
}

void net_peer_del(struct net_peer *peer)
{
    if (peer != NULL)
        tls_context_del(peer->tls);
    free(peer);
}

bool net_open(struct net_connection *connection, const struct net_peer *peer)
{
    const int on = 1, handle = socket(peer->address.any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);

    *connection = (struct net_connection){.peer = peer, .socket = handle};
    if (handle < 0 || fcntl(handle, F_SETFD, FD_CLOEXEC) != 0 || fcntl(handle, F_SETFL, O_NONBLOCK) != 0)
        return false;
#ifdef SO_NOSIGPIPE /* macOS sends the signal to the process, so the thread's mask does not stop it */
    (void)setsockopt(handle, SOL_SOCKET, SO_NOSIGPIPE, &on, sizeof(on));
#endif
    (void)setsockopt(handle, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
    return connect(handle, &peer->address.any, peer->address_length) == 0 || errno == EINPROGRESS;
}

void net_close(struct net_connection *connection)
{
    tls_stream_del(connection->tls);
    if (connection->socket >= 0)
        close(connection->socket);
}

int net_establish(struct net_connection *connection)
{
    if (connection->tls == NULL) {
        struct pollfd state = {.fd = connection->socket, .events = POLLOUT};

        if (poll(&state, 1, 0) <= 0)
            return NET_WANTS_WRITE;
        if (state.revents != POLLOUT)
            return NET_FAILED;
        if (connection->peer->tls == NULL)
            return 0;
        connection->tls = tls_stream_new(connection->peer->tls, connection->socket);
    }
    return connection->tls == NULL ? NET_FAILED : tls_handshake(connection->tls);
}

static int result_of(ssize_t result, int if_not_ready)
{
    return result > 0 ? (int)result : result < 0 && errno == EAGAIN ? if_not_ready : NET_FAILED;
}

int net_read(struct net_connection *connection, char bytes[NET_CHUNK])
{
    if (connection->peer->tls != NULL)
        return tls_read(connection->tls, bytes, NET_CHUNK);
    return result_of(recv(connection->socket, bytes, NET_CHUNK, 0), NET_WANTS_READ);
}

int net_write(struct net_connection *connection, const char *bytes, size_t length)
{
    const size_t part = length < NET_CHUNK ? length : NET_CHUNK;

    if (connection->peer->tls != NULL)
        return tls_write(connection->tls, bytes, (int)part);
    return result_of(send(connection->socket, bytes, part, 0), NET_WANTS_WRITE);
}
#endif
