/* mem.h - wrappers for the allocator in struct arl_settings. */
#ifndef ARL_MEM_H
#define ARL_MEM_H

#include <string.h>

#include "arl.h"

/* Returns `size` zeroed bytes, or NULL. The caller frees them with arl_mem_free. */
static inline void *arl_mem_new(const struct arl_settings *settings, size_t size)
{
    void *memory = settings->alloc(settings->ctx, size);
    return memory != NULL ? memset(memory, 0, size) : NULL;
}

/* Frees memory from arl_mem_new. Accepts NULL. */
static inline void arl_mem_free(const struct arl_settings *settings, void *memory)
{
    if (memory != NULL)
        settings->release(settings->ctx, memory);
}

#endif
