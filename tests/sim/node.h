/* node.h - the model of a server that takes part in replication: its role, its identity, the replicas that
 * it lists, WAIT and TERM. Like server.h, it is independent of the network, and model_node.c compares it
 * with real servers. */
#ifndef SIM_NODE_H
#define SIM_NODE_H

#include "server.h"

#define NODES_MAX 5
#define BACKUP_SLOT (2 * NODES_MAX) /* A replica that reconnects may be listed twice. */
#define LISTED_MAX (BACKUP_SLOT + 1)
#define NOT_RECORDED (-1)

/* TERM compares these values. */
struct identity {
    uint32_t run;     /* The server's run_id. */
    uint32_t id;      /* The server's master_replid. */
    int attachments;  /* The sum of sync_full and sync_partial_ok. In a term, it may be NOT_RECORDED. */
    int role_changes; /* The number of calls of REPLICAOF. */
};

/* This is the value of the term key. */
struct term {
    struct identity of; /* All fields are 0 if the key does not exist. */
    arl_ns since;       /* When the term began. */
};

/* This data is replicated, or saved to disk. */
struct dataset {
    uint32_t id; /* The replication ID. */
    int64_t offset;
    struct term term;
    struct server_key keys[KEYS_MAX];
};

/* This is the primary's view of a replica's connection, which may last long after the replica has left. */
struct listed_replica {
    bool connected;
    bool online;     /* Its initial synchronization has finished. */
    int64_t acked;   /* The offset that it has acknowledged, or -1. */
    arl_ns heard_at; /* The time of its latest heartbeat. */
};

struct node {
    struct server server;
    bool is_primary;
    bool legacy;        /* Clients run the TERM of version 0.3, which compares only the replication ID. */
    bool has_backlog;   /* Creating or freeing the backlog changes the replication ID. */
    bool has_second_id; /* This is true from a promotion until the next change of the ID. */
    struct identity is;
    int64_t offset; /* This counts writes. */
    struct term term;
    struct listed_replica listed[LISTED_MAX];
};

/* Every `id` that is passed to the functions below must be new. */

/* Starts an empty primary without replicas. */
void node_start(struct node *node, const struct server_hooks *hooks, uint32_t id);

/* Makes the node a primary, and disconnects its replicas. */
void node_promote(struct node *node, uint32_t id);
/* Makes the node a replica, and disconnects its replicas. */
void node_demote(struct node *node);

/* Lists a replica or a backup that asks for synchronization. It is not online yet. */
void node_attach(struct node *node, int slot, uint32_t id);

/* Frees the backlog, as after repl-backlog-ttl. Returns false if there is none, or a replica is listed. */
bool node_free_backlog(struct node *node, uint32_t id);

/* Copies the node's data. */
void node_save(const struct node *node, struct dataset *data);
/* Replaces the node's data and takes over its replication ID, as a replica does. */
void node_load(struct node *node, const struct dataset *data);

/* Executes FLUSHALL. */
void node_flush(struct node *node);

/* Returns how many listed replicas have acknowledged `offset`. */
int node_acks(const struct node *node, int64_t offset);

/* Returns whether a TERM with this argument would continue the recorded term. */
bool node_in_term(const struct node *node, int replicas);

/* Executes a command. For WAIT, call it at the moment when WAIT returns. `*written` belongs to the
 * client's connection, and is the offset of its latest write. */
struct server_answer node_execute(struct node *node, const struct server_command *command, int64_t *written);

#endif
