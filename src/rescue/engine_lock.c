#define _GNU_SOURCE /* POSIX, despite -std=c11 */
#include "rescue/engine_lock.h"

#ifndef _WIN32
#include <time.h>

#define RETRY_DELAY_NS 20000

atomic_bool engines_locked;

void engine_lock_slowly(void)
{
    while (atomic_exchange_explicit(&engines_locked, true, memory_order_acquire))
        nanosleep(&(struct timespec){.tv_nsec = RETRY_DELAY_NS}, NULL);
}
#endif
