/* table.h - a hash table from keys to wait queues. It is intrusive, and owns only its buckets. */
#ifndef ARL_TABLE_H
#define ARL_TABLE_H

#include "arl.h"

/* The table's node in a wait queue. The key's bytes follow the enclosing struct. */
struct arl_slot {
    struct arl_slot *next; /* in the same bucket */
    uint32_t hash;
    uint32_t key_length;
    const char *key; /* owned by the enclosing struct */
};

struct arl_table {
    struct arl_slot **buckets; /* NULL while empty */
    uint32_t size;             /* a power of two, or 0 */
    uint32_t count;
    uint64_t seed; /* of the hash, because keys may come from untrusted input */
};

/* Returns the slot of a key, or NULL. */
struct arl_slot *arl_table_find(const struct arl_table *table, const char *key, size_t key_length);

/* Adds a slot whose key and key_length are set. The key must not be in the table yet. Returns 0 or
 * ARL_ENOMEM. */
int arl_table_add(struct arl_table *table, const struct arl_settings *settings, struct arl_slot *slot);

/* Removes a slot that is in the table, and shrinks the table if it has become sparse. Never fails. */
void arl_table_remove(struct arl_table *table, const struct arl_settings *settings, struct arl_slot *slot);

void arl_table_free(struct arl_table *table, const struct arl_settings *settings);

#endif
