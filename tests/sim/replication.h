/* replication.h - the servers of a failover schedule, and the streams of data from primaries to replicas.
 *
 *  A stream carries one batch at a time: the primary's data travels to the replica, and its
 * acknowledgement travels back. A partition delays both. A primary may keep listing a replica that has
 * left. */
#ifndef SIM_REPLICATION_H
#define SIM_REPLICATION_H

#include "agenda.h"
#include "node.h"

struct conn;
struct message;

enum stream_state { STREAM_DISCONNECTED, STREAM_IDLE, STREAM_DATA, STREAM_ACK };

/* A host is the machine that runs a node. */
struct host {
    int index;
    struct node node;
    bool up;
    int crashes;              /* A connection that was opened before the latest crash is dead. */
    arl_ns partitioned_until; /* Until then, it reaches only other partitioned hosts. */
    struct dataset disk;      /* Its latest snapshot. */
    struct alarm boot;        /* This fires when it restarts. */
    struct alarm repoint;     /* This fires when it is told to follow the current primary. */
    struct alarm backup;      /* This fires when the attached backup ends. */
    struct alarm fail_back;   /* This fires when it is promoted again after a switchover. */
    bool was_replaced;        /* It was replaced as the primary, but may still be configured as one. */
    bool has_strayed; /* It has followed a restarted former primary since it last followed the current one. */
    struct host *follows; /* This is NULL for a primary. */
    arl_ns lag;           /* The longest time that a batch takes to arrive here. */
    enum stream_state stream;
    int slot;              /* Its index in the primary's list, while it is connected. */
    struct dataset batch;  /* The batch in flight during STREAM_DATA and STREAM_ACK. */
    struct alarm transfer; /* This fires at the next step of the stream. */
};

struct replication {
    struct host hosts[NODES_MAX];
    struct host *primary; /* The host that was promoted last. */
    uint32_t last_id;     /* The latest run ID or replication ID. */
};

/* Starts a primary whose replicas are connected. */
void replication_start(struct sim *sim, const struct server_hooks *hooks);

/* Returns an unused run ID or replication ID. */
uint32_t replication_new_id(struct sim *sim);

/* Starts the transfers that are due after a write or a change of the topology. */
void replication_pump(struct sim *sim);

/* Closes the host's connection to its primary. */
void replication_disconnect(struct sim *sim, struct host *host);
/* Closes the connections of the host's replicas. */
void replication_drop_replicas(struct sim *sim, const struct host *host);

/* Returns whether the connection's server has crashed since the connection was opened. */
bool replication_is_dead(const struct sim *sim, const struct conn *conn);

/* Returns whether the command is a WAIT that cannot return yet. It returns by conn->wait_until. */
bool replication_blocks(struct sim *sim, struct conn *conn, const struct server_command *command);

struct server_answer replication_execute(struct sim *sim, struct conn *conn, const struct message *message);

#endif
