/* connection.h - a further, non-blocking connection to the peer of an open socket. Not available on Windows.
 *
 * A connection resolves no name and reads no file. The thread that uses it must block SIGPIPE. */
#ifndef NET_CONNECTION_H
#define NET_CONNECTION_H

#include "net/tls.h"

/* The largest TLS record, in bytes. A read of this size leaves no decrypted data that poll() cannot see. */
#define NET_CHUNK 16384

/* All pointers are borrowed for the call. */
struct net_settings {
    int socket; /* connected to the peer */
    /* The absolute path of a Unix socket. The server's own name for it may mean another file here. */
    const char *path;
    size_t path_length;
    const struct tls_settings *tls; /* or NULL */
};

struct net_peer;

/* After a failure, returns NULL and sets *problem to a constant text. */
struct net_peer *net_peer_new(const struct net_settings *settings, const char **problem);

/* Accepts NULL. */
void net_peer_del(struct net_peer *peer);

struct net_connection {
    const struct net_peer *peer; /* borrowed */
    int socket;                  /* owned, or -1 */
    struct tls_stream *tls;      /* owned; NULL without TLS, and until the socket is connected */
};

/* Begins to connect, and returns whether that has worked. Call net_close in either case. */
bool net_open(struct net_connection *connection, const struct net_peer *peer);
void net_close(struct net_connection *connection);

/* Continues to connect. Returns 0 once the connection may be used, or else a NET_* code. */
int net_establish(struct net_connection *connection);

/* These return a positive number of bytes, or a NET_* code. Repeat a write with the same arguments. */
int net_read(struct net_connection *connection, char bytes[NET_CHUNK]);
int net_write(struct net_connection *connection, const char *bytes, size_t length);

#endif
