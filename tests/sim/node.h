/* node.h - the model of a server that takes part in replication: its role, its replication id, the replicas
 * that it lists, WAIT and TERM. Like server.h it knows nothing of the network, and model_main.c compares it
 * with real servers. */
#ifndef SIM_NODE_H
#define SIM_NODE_H

#include "server.h"

#define NODES_MAX 5
#define LISTED_MAX (2 * NODES_MAX) /* a replica that reconnects may be listed twice */

/* The value of the key `arl-term`. */
struct term {
    uint32_t id;  /* a replication id; 0: the key does not exist */
    arl_ns since; /* ns */
};

/* What is replicated, or saved to disk. */
struct dataset {
    int64_t offset;
    struct term term;
    struct server_key keys[KEYS_MAX];
};

/* A replica's connection as the primary sees it, which may be long after the replica has left. */
struct listed_replica {
    bool connected;
    int64_t acked; /* the offset that it has confirmed; -1 during its first synchronization */
};

struct node {
    struct server server;
    bool is_primary;
    uint32_t id;    /* master_replid */
    int64_t offset; /* counts writes */
    struct term term;
    struct listed_replica listed[LISTED_MAX];
};

/* Starts an empty primary without replicas. */
void node_start(struct node *node, const struct server_hooks *hooks, uint32_t id);

/* Changes the role; the node's replicas are disconnected. `id` must be new. */
void node_promote(struct node *node, uint32_t id);
void node_demote(struct node *node);

void node_save(const struct node *node, struct dataset *data);
void node_load(struct node *node, const struct dataset *data);

/* FLUSHALL. */
void node_flush(struct node *node);

/* How many listed replicas have confirmed `offset`. */
int node_acks(const struct node *node, int64_t offset);

/* Executes a command; WAIT as at the moment when it returns. `*written` belongs to the client's connection and
 * is the offset of its last write. */
struct server_answer node_execute(struct node *node, const struct server_command *command, int64_t *written);

#endif
