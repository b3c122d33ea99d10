/* tls.h - a TLS client that trusts one certificate, on the OpenSSL that Python has already loaded.
 *
 * Nothing is linked. On Linux, a Python that hides its OpenSSL gets the system's. Not available on Windows. */
#ifndef NET_TLS_H
#define NET_TLS_H

#include <stdbool.h>
#include <stddef.h>

#define TLS_PIN_SIZE 32 /* bytes of a SHA-256 digest */

/* Why an operation has not succeeded. After the first two, repeat it when the socket is ready. */
enum {
    NET_WANTS_READ = -1,
    NET_WANTS_WRITE = -2,
    NET_FAILED = -3,
    NET_HANDSHAKE_FAILED = -4,
    NET_OTHER_CERTIFICATE = -5
};

/* All pointers are borrowed for the call. An absent string is empty. */
struct tls_settings {
    const char *module;            /* a loaded file that is linked to OpenSSL; absent: the program itself */
    unsigned long library_version; /* the OPENSSL_VERSION_NUMBER that it must have */
    const char *server_name;       /* for SNI */
    const char *pin;               /* TLS_PIN_SIZE bytes: the digest of the server's certificate, in DER */
    long min_version;              /* of the protocol, as on the wire */
    const char *ciphers;           /* for versions below TLS 1.3 */
    const char *certificate_file, *key_file, *key_password; /* of the client */
};

struct tls_context;
struct tls_stream;

/* Creates a context and reads the client's key, without a prompt. After a failure, returns NULL and sets *problem to
 * a constant text. */
struct tls_context *tls_context_new(const struct tls_settings *settings, const char **problem);

/* Accepts NULL. */
void tls_context_del(struct tls_context *context);

/* Returns a stream on a connected, non-blocking socket, or NULL. The context and the socket must outlive it. */
struct tls_stream *tls_stream_new(const struct tls_context *context, int socket);

/* Sends nothing. Accepts NULL. */
void tls_stream_del(struct tls_stream *stream);

/* Returns 0 once the server has proved that it owns the pinned certificate, or else a NET_* code. */
int tls_handshake(struct tls_stream *stream);

/* These return a positive number of bytes, or a NET_* code. Repeat a write with the same arguments. */
int tls_read(struct tls_stream *stream, char *bytes, int length);
int tls_write(struct tls_stream *stream, const char *bytes, int length);

#endif
