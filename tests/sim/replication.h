/* replication.h - the servers of a failover schedule, and the streams of data from primaries to replicas.
 *
 * A stream carries one batch at a time: the primary's data travels to the replica, and its confirmation travels
 * back. A partition holds both up. A primary may go on listing a replica that has left. */
#ifndef SIM_REPLICATION_H
#define SIM_REPLICATION_H

#include "agenda.h"
#include "node.h"

struct conn;
struct message;

enum stream_state { STREAM_DISCONNECTED, STREAM_IDLE, STREAM_DATA, STREAM_ACK };

/* The machine that runs a node. */
struct host {
    int index;
    struct node node;
    bool up;
    int crashes;              /* a connection made before the latest one is dead */
    arl_ns partitioned_until; /* ns: until then it reaches only hosts that are cut off too */
    struct dataset disk;      /* its latest snapshot */
    struct alarm boot;        /* it starts again */
    struct alarm repoint;     /* it is told to follow the current primary */
    struct alarm backup;      /* the backup that is attached to it ends */
    struct alarm fail_back;   /* it is promoted again after a switchover */
    bool was_replaced;        /* as the primary; its configuration may still say that it is one */
    bool has_strayed; /* it has followed a restarted former primary since it last followed the current one */
    struct host *follows; /* NULL: it is a primary */
    arl_ns lag;           /* ns: the longest time that a batch takes to arrive here */
    enum stream_state stream;
    int slot;              /* its place in the primary's list, while connected */
    struct dataset batch;  /* of STREAM_DATA and STREAM_ACK */
    struct alarm transfer; /* the next step of the stream */
};

struct replication {
    struct host hosts[NODES_MAX];
    struct host *primary; /* the one that was promoted last */
    uint32_t last_id;     /* of the run IDs and replication IDs */
};

/* Starts a primary whose replicas are connected. */
void replication_start(struct sim *sim, const struct server_hooks *hooks);

/* Returns an unused run ID or replication ID. */
uint32_t replication_new_id(struct sim *sim);

/* Starts whatever the streams have to do after a write or a change of the topology. */
void replication_pump(struct sim *sim);

/* Closes the host's connection to its primary. / Those of its replicas. */
void replication_disconnect(struct sim *sim, struct host *host);
void replication_drop_replicas(struct sim *sim, const struct host *host);

/* Has the server of this connection crashed since it was made? */
bool replication_is_dead(const struct sim *sim, const struct conn *conn);

/* Is this command a WAIT that cannot return yet? It does by conn->wait_until. */
bool replication_blocks(struct sim *sim, struct conn *conn, const struct server_command *command);

struct server_answer replication_execute(struct sim *sim, struct conn *conn, const struct message *message);

#endif
