#include "table.h"

#include <string.h>

#include "mem.h"

#define SIZE_MIN 16u

/* Seeded 64-bit FNV-1a, mixed and reduced to 32 bits. Keys are usually short, and lookups compare them in
 * full. */
static uint32_t hash_of(uint64_t seed, const char *key, size_t key_length)
{
    uint64_t hash = UINT64_C(0xCBF29CE484222325) ^ seed;
    for (size_t i = 0; i < key_length; i++)
        hash = (hash ^ (unsigned char)key[i]) * UINT64_C(0x100000001B3);
    hash ^= hash >> 29; /* mix, so that the seed affects the bits that select the bucket */
    hash *= UINT64_C(0xBF58476D1CE4E5B9);
    return (uint32_t)(hash >> 32);
}

static struct arl_slot **bucket(const struct arl_table *table, uint32_t hash)
{
    return &table->buckets[hash & (table->size - 1)];
}

struct arl_slot *arl_table_find(const struct arl_table *table, const char *key, size_t key_length)
{
    if (table->size == 0)
        return NULL;
    uint32_t hash = hash_of(table->seed, key, key_length);
    for (struct arl_slot *slot = *bucket(table, hash); slot != NULL; slot = slot->next) {
        if (slot->hash == hash && slot->key_length == key_length && memcmp(slot->key, key, key_length) == 0)
            return slot;
    }
    return NULL;
}

static int resize(struct arl_table *table, const struct arl_settings *settings, uint32_t size)
{
    struct arl_table resized = *table;
    resized.size = size;
    resized.buckets = arl_mem_new(settings, size * sizeof(*resized.buckets));
    if (resized.buckets == NULL)
        return ARL_ENOMEM;
    for (uint32_t i = 0; i < table->size; i++) {
        struct arl_slot *slot = table->buckets[i];
        while (slot != NULL) {
            struct arl_slot *next = slot->next;
            slot->next = *bucket(&resized, slot->hash);
            *bucket(&resized, slot->hash) = slot;
            slot = next;
        }
    }
    arl_mem_free(settings, table->buckets);
    *table = resized;
    return 0;
}

int arl_table_add(struct arl_table *table, const struct arl_settings *settings, struct arl_slot *slot)
{
    if (table->count >= table->size) {
        uint32_t size = table->size == 0 ? SIZE_MIN : table->size * 2;
        bool overflows = size <= table->size;
        int error = overflows ? 0 : resize(table, settings, size);
        if (error != 0 && table->size == 0)
            return error; /* only the first allocation must succeed; later, chains just grow */
    }
    slot->hash = hash_of(table->seed, slot->key, slot->key_length);
    slot->next = *bucket(table, slot->hash);
    *bucket(table, slot->hash) = slot;
    table->count++;
    return 0;
}

void arl_table_remove(struct arl_table *table, const struct arl_settings *settings, struct arl_slot *slot)
{
    struct arl_slot **place = bucket(table, slot->hash);
    while (*place != slot)
        place = &(*place)->next;
    *place = slot->next;
    table->count--;
    bool sparse = table->count < table->size / 8;
    if (sparse && table->size > SIZE_MIN)
        (void)resize(table, settings, table->size / 2); /* if out of memory, the table stays sparse */
}

void arl_table_free(struct arl_table *table, const struct arl_settings *settings)
{
    arl_mem_free(settings, table->buckets);
    *table = (struct arl_table){0};
}
