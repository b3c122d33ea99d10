/* hiredis_shim.h - the parts of hiredis's reader that this layer uses. No other file depends on the hiredis
 * version. Versions before 1.0 do not support pushes. */
#ifndef RESP_HIREDIS_SHIM_H
#define RESP_HIREDIS_SHIM_H

#include <hiredis/hiredis.h>

#if HIREDIS_MAJOR < 1
#error "aioredlock_c needs hiredis 1.0 or later"
#endif

/* Returns the partly parsed item, or NULL between two items. */
static inline const redisReadTask *resp_hiredis_current(const redisReader *reader)
{
    return reader->ridx < 0 ? NULL : reader->task[reader->ridx];
}

#endif
