/* poller.h - a polling client that behaves like aioredlock-py.
 *
 *  It sends SET NX EX with the same token in every attempt. After failed attempt i, it sleeps for mean *
 * max(0, i - 2) + uniform(low, high). It renews every 0.667 TTLs with a compare-and-EXPIRE, and releases
 * with a compare-and-delete. Its own view of the lease is not checked: it holds the lock while the server
 * has its token. */
#ifndef SIM_POLLER_H
#define SIM_POLLER_H

#include "agenda.h"
#include "core/arl.h"

struct conn;
struct message;

enum poller_state { POLLER_THINKS, POLLER_TRIES, POLLER_SLEEPS, POLLER_HOLDS, POLLER_LEAVES };

struct poller {
    int index;
    enum poller_state state;
    int key;
    int tries;      /* The number of failed attempts so far. */
    uint32_t token; /* The token's number in the ledger. */
    arl_ns ttl;     /* The TTL that it asks for. */
    struct conn *conn;
    struct alarm next;
    struct alarm renew;
};

void poller_start(struct sim *sim, struct poller *poller, int index);
void poller_reply(struct sim *sim, struct poller *poller, const struct message *message);

/* Breaks the poller's connection, so that it abandons its current acquire or hold. */
void poller_disconnect(struct sim *sim, struct poller *poller);

#endif
