#include "node.h"

#include <string.h>

#define MAX_LAG_SECONDS 2

/* ---- roles ---- */

void node_start(struct node *node, const struct server_hooks *hooks, uint32_t id)
{
    server_start(&node->server, hooks);
    node->offset = 0;
    node->term = (struct term){0};
    memset(node->listed, 0, sizeof(node->listed));
    node->is = (struct identity){.run = id, .id = id};
    node->is_primary = true;
    node->has_backlog = node->has_second_id = false;
}

void node_promote(struct node *node, uint32_t id)
{
    memset(node->listed, 0, sizeof(node->listed));
    node->is_primary = node->has_second_id = true;
    node->is.id = id;
    node->is.role_changes++;
}

void node_demote(struct node *node)
{
    memset(node->listed, 0, sizeof(node->listed));
    node->is_primary = false;
    node->is.role_changes++;
}

static void set_backlog(struct node *node, bool exists, uint32_t id)
{
    node->has_backlog = exists;
    node->has_second_id = false;
    node->is.id = id;
}

void node_attach(struct node *node, int slot, uint32_t id)
{
    node->listed[slot] =
        (struct listed_replica){.connected = true, .acked = -1, .heard_at = node->server.now};
    node->is.attachments++;
    if (!node->has_backlog)
        set_backlog(node, true, id);
}

static int count_connected(const struct node *node)
{
    return node_acks(node, -1); /* This includes the replicas that have acknowledged nothing. */
}

bool node_free_backlog(struct node *node, uint32_t id)
{
    if (!node->is_primary || !node->has_backlog || count_connected(node) > 0)
        return false;
    set_backlog(node, false, id);
    return true;
}

/* ---- data ---- */

/* Skips the unused entries of the queues, which are nearly all of the bytes. */
static void copy_keys(struct server_key *to, const struct server_key *from)
{
    for (int i = 0; i < KEYS_MAX; i++)
        memcpy(&to[i], &from[i],
               offsetof(struct server_key, entries) + (size_t)from[i].count * sizeof(struct server_entry));
}

void node_save(const struct node *node, struct dataset *data)
{
    data->id = node->is.id;
    data->offset = node->offset;
    data->term = node->term;
    copy_keys(data->keys, node->server.keys);
}

void node_load(struct node *node, const struct dataset *data)
{
    node->is.id = data->id;
    node->offset = data->offset;
    node->term = data->term;
    copy_keys(node->server.keys, data->keys);
}

void node_flush(struct node *node)
{
    for (int i = 0; i < KEYS_MAX; i++) {
        server_overwrite(&node->server, i, 0, 0);
        server_break_queue(&node->server, i, TYPE_NONE);
    }
    node->term = (struct term){0};
    node->offset++;
}

/* ---- commands ---- */

int node_acks(const struct node *node, int64_t offset)
{
    int count = 0;
    for (int i = 0; i < LISTED_MAX; i++)
        count += node->listed[i].connected && node->listed[i].acked >= offset;
    return count;
}

static int count_responsive(const struct node *node)
{
    int count = 0;
    for (int i = 0; i < LISTED_MAX; i++) {
        const struct listed_replica *replica = &node->listed[i];
        int64_t lag = node->server.now / ARL_SECOND - replica->heard_at / ARL_SECOND;
        count += replica->connected && replica->online && lag <= MAX_LAG_SECONDS;
    }
    return count;
}

bool node_in_term(const struct node *node, int replicas)
{
    const struct identity *recorded = &node->term.of, *is = &node->is;
    if (node->legacy)
        return recorded->id == is->id;
    if (recorded->run != is->run)
        return false;
    if (replicas > 0)
        return recorded->id == is->id && recorded->attachments == is->attachments;
    return recorded->id == is->id || (recorded->role_changes == is->role_changes && !node->has_second_id);
}

/* Executes the TERM script. */
static int64_t term_age(struct node *node, int replicas, int64_t *written)
{
    arl_ns now = node->server.now;
    if (!node->is_primary)
        return ARL_TERM_NONE;
    if (!node_in_term(node, replicas)) {
        if (count_connected(node) < replicas)
            return ARL_TERM_NONE;
        node->term = (struct term){node->is, (now + ARL_MS - 1) / ARL_MS * ARL_MS};
        if (replicas == 0)
            node->term.of.attachments = NOT_RECORDED;
        *written = ++node->offset;
    } else if (node->term.of.id != node->is.id) {
        node->term.of.id = node->is.id;
        *written = ++node->offset;
    }
    if (!node->legacy && count_responsive(node) < replicas)
        return ARL_TERM_NONE;
    return arl_ns_max(now - node->term.since, 0) / ARL_MS;
}

/* A script that first compares the token ends without a write if K has another token. */
static bool only_reads(const struct node *node, const struct server_command *command)
{
    return (command->verb == ARL_RENEW || command->verb == ARL_CHECK || command->verb == ARL_RELEASE) &&
           node->server.keys[command->key].token != command->token;
}

struct server_answer node_execute(struct node *node, const struct server_command *command, int64_t *written)
{
    if (!server_knows_script(&node->server, command))
        return (struct server_answer){.outcome = ARL_NO_SCRIPT};
    if (command->verb == ARL_TERM)
        return (struct server_answer){ARL_EXECUTED, term_age(node, command->replicas, written)};
    if (only_reads(node, command))
        return server_execute(&node->server, command);
    if (!node->is_primary)
        return (struct server_answer){.outcome = ARL_STALE_CONNECTION};
    if (command->verb == ARL_WAIT)
        return (struct server_answer){ARL_EXECUTED, node_acks(node, *written)};
    struct server_answer answer = server_execute(&node->server, command);
    if (command->verb != ARL_TRY || answer.value == ARL_KEY_OURS)
        *written = ++node->offset;
    return answer;
}
