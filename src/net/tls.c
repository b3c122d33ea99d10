#define _GNU_SOURCE /* RTLD_DEFAULT and RTLD_NOLOAD */
#include "net/tls.h"

#ifndef _WIN32
#include <dlfcn.h>
#include <stdlib.h>
#include <string.h>

/* ---- OpenSSL: these public constants and functions are the same from version 1.1.1 on ---- */

enum {
    SSL_FILETYPE_PEM = 1,
    SSL_VERIFY_PEER = 1,
    SSL_ERROR_WANT_READ = 2,
    SSL_ERROR_WANT_WRITE = 3,
    SSL_CTRL_SET_TLSEXT_HOSTNAME = 55,
    SSL_CTRL_SET_MIN_PROTO_VERSION = 123,
    X509_V_ERR_APPLICATION_VERIFICATION = 50
};

#define EACH_FUNCTION(F)                                                                                     \
    F(unsigned long, OpenSSL_version_num, (void))                                                            \
    F(void, ERR_clear_error, (void))                                                                         \
    F(void *, EVP_sha256, (void))                                                                            \
    F(int, X509_digest, (void *, void *, unsigned char *, unsigned *))                                       \
    F(void *, X509_STORE_CTX_get0_cert, (void *))                                                            \
    F(void, X509_STORE_CTX_set_error, (void *, int))                                                         \
    F(void *, TLS_client_method, (void))                                                                     \
    F(void *, SSL_CTX_new, (void *))                                                                         \
    F(void, SSL_CTX_free, (void *))                                                                          \
    F(long, SSL_CTX_ctrl, (void *, int, long, void *))                                                       \
    F(int, SSL_CTX_set_cipher_list, (void *, const char *))                                                  \
    F(void, SSL_CTX_set_verify, (void *, int, void *))                                                       \
    F(void, SSL_CTX_set_cert_verify_callback, (void *, int (*)(void *, void *), void *))                     \
    F(void, SSL_CTX_set_default_passwd_cb_userdata, (void *, const void *))                                  \
    F(int, SSL_CTX_use_certificate_chain_file, (void *, const char *))                                       \
    F(int, SSL_CTX_use_PrivateKey_file, (void *, const char *, int))                                         \
    F(void *, SSL_new, (void *))                                                                             \
    F(void, SSL_free, (void *))                                                                              \
    F(int, SSL_set_fd, (void *, int))                                                                        \
    F(long, SSL_ctrl, (void *, int, long, const void *))                                                     \
    F(int, SSL_connect, (void *))                                                                            \
    F(void *, SSL_get_peer_cert_chain, (void *))                                                             \
    F(long, SSL_get_verify_result, (void *))                                                                 \
    F(int, SSL_read, (void *, void *, int))                                                                  \
    F(int, SSL_write, (void *, const void *, int))                                                           \
    F(int, SSL_get_error, (void *, int))

struct openssl {
#define DECLARE(result, name, parameters) result(*name) parameters;
    EACH_FUNCTION(DECLARE)
};

/* Stores a function's address in the pointer at `place`. ISO C has no cast for that. */
static bool find_function(void *library, const char *name, void *place)
{
    void *address = dlsym(library, name);

    memcpy(place, &address, sizeof(address));
    return address != NULL;
}

/* Returns whether a library, which may be NULL, has all functions. */
static bool find_functions(struct openssl *openssl, void *library)
{
    bool found = library != NULL;

#define FIND(result, name, parameters) found = found && find_function(library, #name, &openssl->name);
    EACH_FUNCTION(FIND)
    return found;
}

/* Fills *openssl, and returns the library that has those functions, or NULL. The handles are never closed, because
 * OpenSSL has handlers for the end of threads and of the process. */
static void *open_openssl(struct openssl *openssl, const struct tls_settings *settings)
{
    void *library = *settings->module ? dlopen(settings->module, RTLD_LAZY | RTLD_LOCAL | RTLD_NOLOAD)
                                      : dlopen(NULL, RTLD_LAZY);

    if (find_functions(openssl, library) && openssl->OpenSSL_version_num() == settings->library_version)
        return library;
#ifdef __linux__ /* Python hides its copy, so load the one that `import ssl` loads in any other Python */
    library = dlopen("libssl.so.3", RTLD_LAZY | RTLD_LOCAL);
    if (find_functions(openssl, library))
        return library;
#endif
    return NULL;
}

static bool find_openssl(struct openssl *openssl, const struct tls_settings *settings)
{
    void *library = open_openssl(openssl, settings);
    bool is_usable = library != NULL;

#ifndef __APPLE__ /* there, each library is bound to its own dependencies */
    /* If the process exports another OpenSSL, the calls inside this one would end up in a mixture of both. */
    const void *exported = dlsym(RTLD_DEFAULT, "CRYPTO_malloc");
    is_usable = is_usable && (exported == NULL || exported == dlsym(library, "CRYPTO_malloc"));
#endif
    (void)dlerror(); /* the application must not find our error */
    return is_usable;
}

/* ---- contexts ---- */

struct tls_context {
    struct openssl openssl;
    void *ssl_ctx;
    unsigned char pin[TLS_PIN_SIZE];
    char server_name[];
};

/* Replaces the verification of the chain, so that another server does not even see the client's certificate. */
static int is_pinned(void *store, void *argument)
{
    const struct tls_context *context = argument;
    const struct openssl *openssl = &context->openssl;
    void *certificate = openssl->X509_STORE_CTX_get0_cert(store);
    unsigned char digest[TLS_PIN_SIZE];

    if (certificate != NULL && openssl->X509_digest(certificate, openssl->EVP_sha256(), digest, NULL) &&
        memcmp(digest, context->pin, TLS_PIN_SIZE) == 0)
        return true;
    openssl->X509_STORE_CTX_set_error(store, X509_V_ERR_APPLICATION_VERIFICATION); /* for tls_handshake */
    return false;
}

/* Returns NULL, or the problem. */
static const char *configure(struct tls_context *context, const struct tls_settings *settings)
{
    const struct openssl *openssl = &context->openssl;
    void *ctx = context->ssl_ctx = openssl->SSL_CTX_new(openssl->TLS_client_method());

    if (ctx == NULL ||
        !openssl->SSL_CTX_ctrl(ctx, SSL_CTRL_SET_MIN_PROTO_VERSION, settings->min_version, NULL) ||
        (*settings->ciphers && !openssl->SSL_CTX_set_cipher_list(ctx, settings->ciphers)))
        return "OpenSSL has rejected the connection's TLS version or cipher";
    openssl->SSL_CTX_set_verify(ctx, SSL_VERIFY_PEER, NULL);
    openssl->SSL_CTX_set_cert_verify_callback(ctx, is_pinned, context);
    if (!*settings->certificate_file)
        return NULL;
    openssl->SSL_CTX_set_default_passwd_cb_userdata(ctx, settings->key_password); /* only NULL would prompt */
    const bool has_key = openssl->SSL_CTX_use_certificate_chain_file(ctx, settings->certificate_file) == 1 &&
                         openssl->SSL_CTX_use_PrivateKey_file(ctx, settings->key_file, SSL_FILETYPE_PEM) == 1;
    openssl->SSL_CTX_set_default_passwd_cb_userdata(ctx, "");
    return has_key ? NULL : "the client's TLS key cannot be read, or ssl_password is not a string";
}

struct tls_context *tls_context_new(const struct tls_settings *settings, const char **problem)
{
    struct tls_context *context = calloc(1, sizeof(*context) + strlen(settings->server_name) + 1);

    if (context == NULL) {
        *problem = "there is no memory";
    } else if (!find_openssl(&context->openssl, settings)) {
        *problem =
            "this build of Python does not share its OpenSSL, and the system has no usable libssl.so.3";
    } else {
        memcpy(context->pin, settings->pin, TLS_PIN_SIZE);
        strcpy(context->server_name, settings->server_name);
        *problem = configure(context, settings);
        context->openssl.ERR_clear_error(); /* the application shares this thread's errors */
    }
    if (*problem == NULL)
        return context;
    tls_context_del(context);
    return NULL;
}

void tls_context_del(struct tls_context *context)
{
    if (context != NULL && context->ssl_ctx != NULL)
        context->openssl.SSL_CTX_free(context->ssl_ctx);
    free(context);
}

/* ---- streams ---- */

struct tls_stream {
    const struct openssl *openssl;
    void *ssl;
};

struct tls_stream *tls_stream_new(const struct tls_context *context, int socket)
{
    const struct openssl *openssl = &context->openssl;
    struct tls_stream *stream = malloc(sizeof(*stream));

    if (stream == NULL)
        return NULL;
    *stream = (struct tls_stream){openssl, openssl->SSL_new(context->ssl_ctx)};
    if (stream->ssl != NULL && openssl->SSL_set_fd(stream->ssl, socket) &&
        (!*context->server_name ||
         openssl->SSL_ctrl(stream->ssl, SSL_CTRL_SET_TLSEXT_HOSTNAME, 0, context->server_name)))
        return stream;
    tls_stream_del(stream);
    return NULL;
}

void tls_stream_del(struct tls_stream *stream)
{
    if (stream != NULL)
        stream->openssl->SSL_free(stream->ssl);
    free(stream);
}

/* Converts the result of an operation. SSL_get_error requires that no older error is queued for the thread. */
static int result_of(const struct tls_stream *stream, int result)
{
    if (result > 0)
        return result;
    const int error = stream->openssl->SSL_get_error(stream->ssl, result);
    return error == SSL_ERROR_WANT_READ    ? NET_WANTS_READ
           : error == SSL_ERROR_WANT_WRITE ? NET_WANTS_WRITE
                                           : NET_FAILED;
}

int tls_handshake(struct tls_stream *stream)
{
    stream->openssl->ERR_clear_error();
    const int result = result_of(stream, stream->openssl->SSL_connect(stream->ssl));
    if (result == NET_WANTS_READ || result == NET_WANTS_WRITE)
        return result;
    if (stream->openssl->SSL_get_verify_result(stream->ssl) == X509_V_ERR_APPLICATION_VERIFICATION)
        return NET_OTHER_CERTIFICATE;
    /* An anonymous cipher has no certificate, and so skips is_pinned. */
    return result > 0 && stream->openssl->SSL_get_peer_cert_chain(stream->ssl) != NULL ? 0
                                                                                       : NET_HANDSHAKE_FAILED;
}

int tls_read(struct tls_stream *stream, char *bytes, int length)
{
    stream->openssl->ERR_clear_error();
    return result_of(stream, stream->openssl->SSL_read(stream->ssl, bytes, length));
}

int tls_write(struct tls_stream *stream, const char *bytes, int length)
{
    stream->openssl->ERR_clear_error();
    return result_of(stream, stream->openssl->SSL_write(stream->ssl, bytes, length));
}
#endif
