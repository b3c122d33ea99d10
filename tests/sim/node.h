/* node.h - the model of a server that takes part in replication: its role, its identity, the replicas that it
 * lists, WAIT and TERM. Like server.h it knows nothing of the network, and model_main.c compares it with real
 * servers. */
#ifndef SIM_NODE_H
#define SIM_NODE_H

#include "server.h"

#define NODES_MAX 5
#define BACKUP_SLOT (2 * NODES_MAX) /* a replica that reconnects may be listed twice */
#define LISTED_MAX (BACKUP_SLOT + 1)
#define NOT_RECORDED (-1)

/* What TERM compares. */
struct identity {
    uint32_t run;     /* run_id */
    uint32_t id;      /* master_replid */
    int attachments;  /* sync_full + sync_partial_ok; in a term, may be NOT_RECORDED */
    int role_changes; /* calls of REPLICAOF */
};

/* The value of the term key. */
struct term {
    struct identity of; /* all 0: the key does not exist */
    arl_ns since;       /* ns */
};

/* What is replicated, or saved to disk. */
struct dataset {
    uint32_t id; /* the replication ID */
    int64_t offset;
    struct term term;
    struct server_key keys[KEYS_MAX];
};

/* A replica's connection as the primary sees it, which may be long after the replica has left. */
struct listed_replica {
    bool connected;
    bool online;     /* its initial synchronization is over */
    int64_t acked;   /* the offset that it has confirmed; -1: none yet */
    arl_ns heard_at; /* ns: its latest heartbeat */
};

struct node {
    struct server server;
    bool is_primary;
    bool legacy;        /* clients run the TERM of version 0.3, which compares only the replication ID */
    bool has_backlog;   /* creating or freeing it changes the replication ID */
    bool has_second_id; /* from a promotion until the next such change */
    struct identity is;
    int64_t offset; /* counts writes */
    struct term term;
    struct listed_replica listed[LISTED_MAX];
};

/* Every `id` below must be new. */

/* Starts an empty primary without replicas. */
void node_start(struct node *node, const struct server_hooks *hooks, uint32_t id);

/* Changes the role; the node's replicas are disconnected. */
void node_promote(struct node *node, uint32_t id);
void node_demote(struct node *node);

/* A replica or a backup asks for synchronization. It is not online yet. */
void node_attach(struct node *node, int slot, uint32_t id);

/* Frees the backlog, as after repl-backlog-ttl. False if there is none, or a replica is listed. */
bool node_free_backlog(struct node *node, uint32_t id);

/* Loading takes over the replication ID, as a replica does. */
void node_save(const struct node *node, struct dataset *data);
void node_load(struct node *node, const struct dataset *data);

/* FLUSHALL. */
void node_flush(struct node *node);

/* How many listed replicas have confirmed `offset`. */
int node_acks(const struct node *node, int64_t offset);

/* Would a TERM with this argument continue the recorded term? */
bool node_in_term(const struct node *node, int replicas);

/* Executes a command; WAIT as at the moment when it returns. `*written` belongs to the client's connection and
 * is the offset of its last write. */
struct server_answer node_execute(struct node *node, const struct server_command *command, int64_t *written);

#endif
