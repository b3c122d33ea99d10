/* attempt.h - one rescue: connect, authenticate, renew the leases of one engine, and disconnect.
 *
 * No function blocks. Call them without the engine lock, and from one thread at a time. */
#ifndef RESCUE_ATTEMPT_H
#define RESCUE_ATTEMPT_H

#include "core/arl.h"
#include "net/connection.h"

struct rescue_bytes {
    const char *data;
    size_t length;
};

/* What an attempt needs to know about an engine. All pointers are borrowed, and the bytes do not change. */
struct rescue_settings {
    struct arl_engine *engine;
    const struct arl_command *trial; /* NULL, or without an engine the one renewal that is sent */
    struct rescue_bytes setup;       /* AUTH and SELECT, as far as they are needed */
    int setup_count;                 /* the number of those commands, each of which replies OK */
    struct rescue_bytes label,
        term_key;      /* as in struct resp_buffer; without protection, there is no term key */
    uint32_t replicas; /* as for arl_protect */
    /* The next two are called under the engine lock. */
    arl_ns (*now)(void); /* the engine's clock */
    /* Returns the script call that must reply [1] for a renewal of this handle's owner to count, or no bytes. */
    struct rescue_bytes (*precondition_of)(const void *owner);
};

struct attempt;

/* Begins to connect. Returns NULL after a failure. Both arguments must outlive the attempt. */
struct attempt *attempt_new(const struct rescue_settings *settings, const struct net_peer *peer);

/* Disconnects, and discards what has not been delivered. Accepts NULL. */
void attempt_del(struct attempt *attempt);

/* Does a bounded amount of work. Returns the events of poll() to wait for, or 0 if the attempt has ended, failed or
 * timed out. */
short attempt_advance(struct attempt *attempt);

/* Passes the replies of an attempt that has ended to the engine. Returns whether any of them has renewed a lease. */
bool attempt_deliver(struct attempt *attempt);

/* Returns the first failure of an attempt whose replies have been delivered. A key that is not ours is none. */
enum arl_rescue_failure attempt_failure(const struct attempt *attempt);

/* Makes a whole attempt with `settings->trial`, and returns its failure. Unlike the other functions, it blocks. */
enum arl_rescue_failure attempt_try(const struct rescue_settings *settings, const struct net_peer *peer);

int attempt_socket(const struct attempt *attempt);

#endif
