/* net.h - connections, and the commands, replies and pushes in flight on them.
 *
 *  Bytes arrive in order and at most once, but pushes and replies may overtake each other, and a push may
 * be lost or duplicated. A connection may break at any moment. The data written to it then arrives up to 4
 * TTLs late, in part or never, and the server notices the disconnect later. A relay orders the commands of
 * each key separately, so replies about different keys arrive in any order. It may also execute a command
 * twice. */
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
    struct arl_link link; /* This links it into one of the connection's lists. */
    struct conn *conn;
    struct server_command command;
    struct server_answer answer;
    struct script *script; /* The script of a SCRIPT command, or NULL. */
    uint32_t request;      /* The engine's number for the command. */
    arl_ns sent_at;        /* When the command was written. */
    arl_ns local_at;       /* The same moment in the writer's local time. */
    arl_ns arrives_at;     /* When it arrives, or ARL_NEVER on an unresponsive connection. */
    bool is_push;
    bool repeated;   /* A relay has already executed it once. */
    bool redirected; /* The first reply said that another server has the key. */
};

struct conn {
    struct arl_link link; /* This links it into net->conns. */
    enum owner owner;
    struct process *process; /* This is NULL for a poller's connection. */
    struct poller *poller;
    uint64_t channel;  /* The channel that it subscribes to, or 0. */
    int primary;       /* The number of its server, counted like sim->latest_primary. */
    int crashes;       /* How often that host had crashed when the connection was opened. */
    int64_t written;   /* The replication offset of its latest write. */
    arl_ns wait_until; /* When the WAIT that blocks it times out, or 0. */
    bool open;         /* Its owner has not closed it. */
    bool silent;       /* It is unresponsive: nothing arrives, and no error is reported. */
    bool relays;
    /* These list messages. A relay holds a command back while another about its key is in flight. */
    struct arl_link held_back, commands, replies, pushes;
    arl_ns last[3];             /* When the last command, the last reply and the last push arrive. */
    struct alarm close_noticed; /* This fires when the server notices the disconnect. */
    arl_ns closed_at;           /* When it was closed. */
    arl_ns last_arrival_at;     /* When its last command arrives. This is valid once it is closed. */
};

struct net {
    struct arl_link conns;
    struct arl_link closed; /* The connections that can be reused. */
    struct arl_link spare;  /* The messages that can be reused. */
};

/* Returns whether the message is a WAIT or a TERM, which have no key and no token. */
static inline bool net_is_barrier(const struct message *message)
{
    return message->command.verb == ARL_WAIT || message->command.verb == ARL_TERM;
}

/* Returns whether a waiter without a limit must outlast this error. */
static inline bool net_is_outage(enum arl_outcome outcome)
{
    return outcome == ARL_TRANSIENT_ERROR || outcome == ARL_STALE_CONNECTION || outcome == ARL_PROXY_OUTAGE;
}

/* Returns whether a reply with this value says that K has the sender's token. */
bool net_is_positive(int verb, int64_t value);

void net_start(struct sim *sim);
void net_free(struct net *net);

struct conn *net_open(struct sim *sim, enum owner owner, struct process *process, struct poller *poller,
                      uint64_t channel, bool relays);

/* Closes a connection that has broken or that its owner no longer needs. */
void net_close(struct sim *sim, struct conn *conn);

/* Stops all delivery on the connection without closing it. */
void net_make_unresponsive(struct sim *sim, struct conn *conn);

/* Adds `delay` to the replies that are in flight. */
void net_delay_replies(struct sim *sim, struct conn *conn, arl_ns delay);

/* Writes a command. The caller sets the message's `command`, `request` and `local_at`. */
void net_write(struct sim *sim, struct conn *conn, const struct message *message);

/* Publishes a grant of the key to the token. Token 0 stands for the notification "- K". */
void net_push(struct sim *sim, uint64_t channel, int key, uint32_t token);

/* Ends a pause of the server, so that the commands that have arrived are executed now. */
void net_wake_server(struct sim *sim);

/* Lets each WAIT return that is no longer blocked. */
void net_wake_waits(struct sim *sim);

/* Delivers the replies and pushes that have arrived by now, for a loop that resumes. */
void net_deliver_arrived(struct sim *sim, struct conn *conn);

#endif
