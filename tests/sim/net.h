/* net.h - connections: commands, replies and pushes under way.
 *
 * Bytes stay in order and never come twice, but pushes may overtake replies and be overtaken, and a fault
 * may lose or repeat one. A connection may be cut at any moment; what had been written to it then arrives
 * late (up to 4 ttl), a first part of it alone, or never, and the server learns of the cut later. A relay
 * has one line of commands for each key, so replies about different keys come in any order, and it executes
 * commands again by itself. */
#ifndef SIM_NET_H
#define SIM_NET_H

#include "agenda.h"
#include "core/list.h"
#include "server.h"

struct poller;
struct process;
struct script;

enum owner { OWNER_LOOP, OWNER_WATCHDOG, OWNER_RESCUE, OWNER_POLLER };

struct message {
    struct alarm alarm;
    struct arl_link link; /* in one of the connection's lists */
    struct conn *conn;
    struct server_command command;
    struct server_answer answer;
    struct script *script; /* of SCRIPT; else NULL */
    uint32_t request;      /* the engine's number of it */
    arl_ns sent_at;        /* ns, true: when the command was written */
    arl_ns local_at;       /* ns, of the writer's clock */
    arl_ns arrives_at;     /* ns, true: at its next stop; ARL_NEVER in a connection that has fallen silent */
    bool repeated;         /* a relay has executed it once already */
    bool redirected;       /* the first answer was that another server has the key */
};

struct conn {
    struct arl_link link; /* in net->conns */
    enum owner owner;
    struct process *process; /* NULL for a poller's */
    struct poller *poller;
    uint64_t channel;  /* its channel; 0: none */
    int primary;       /* of how many masters it leads to this one; in a failover schedule, the host */
    int crashes;       /* of that host, when the connection was made */
    int64_t written;   /* the replication offset of its last write */
    arl_ns wait_until; /* ns: the timeout of the WAIT that blocks it; 0: none does */
    bool open;         /* for its owner */
    bool silent;       /* nothing arrives any more, and nobody says so */
    bool relays;
    struct arl_link held_back, commands, replies,
        pushes;                 /* messages; the first: a relay's, behind others of their key */
    arl_ns last[3];             /* ns: when the last one of each of the latter arrives */
    struct alarm close_noticed; /* the server learns that it is closed */
    arl_ns closed_at;           /* ns */
    arl_ns last_arrival_at;     /* ns, once closed: when the last of its commands arrives */
};

struct net {
    struct arl_link conns;
    struct arl_link closed; /* likewise, free to be used */
    struct arl_link spare;  /* messages, likewise */
};

/* Is it a WAIT or a TERM, which concern no key and no token? */
static inline bool net_is_barrier(const struct message *message)
{
    return message->command.verb == ARL_WAIT || message->command.verb == ARL_TERM;
}

/* Does this answer say that K has the sender's token? */
bool net_is_positive(int verb, int64_t value);

void net_start(struct sim *sim);
void net_free(struct net *net);

struct conn *net_open(struct sim *sim, enum owner owner, struct process *process, struct poller *poller,
                      uint64_t channel, bool relays);

/* Its owner gives it up, or it is cut. */
void net_close(struct sim *sim, struct conn *conn);

void net_make_unresponsive(struct sim *sim, struct conn *conn);

/* Adds `delay` (ns) to the replies that are in flight. */
void net_delay_replies(struct sim *sim, struct conn *conn, arl_ns delay);

/* Writes a command, whose `command`, `request` and `local_at` are set. */
void net_write(struct sim *sim, struct conn *conn, const struct message *message);

/* The server publishes: token 0 is "- K". */
void net_push(struct sim *sim, uint64_t channel, int key, uint32_t token);

/* The server does not wait any longer: what has arrived is executed now. */
void net_wake_server(struct sim *sim);

/* Lets each WAIT return that is no longer blocked. */
void net_wake_waits(struct sim *sim);

/* Hands on everything that has arrived by now (a loop that goes on). */
void net_deliver_arrived(struct sim *sim, struct conn *conn);

#endif
