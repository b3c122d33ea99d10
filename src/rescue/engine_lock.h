/* engine_lock.h - keeps the rescue thread and the application's threads from using an engine at the same time.
 *
 * The application's threads already exclude each other, so one lock serves all engines and is almost never
 * contended. It is a flag, because a mutex would cost several times as much on every call of the engine. It is not
 * reentrant, and neither I/O nor the application's code may run under it (rule R3). */
#ifndef RESCUE_ENGINE_LOCK_H
#define RESCUE_ENGINE_LOCK_H

#include <stdbool.h>
#include <stdint.h>

#ifdef _WIN32 /* there is no rescue thread */
#define engine_lock() (void)0
#define engine_unlock() (void)0
#else
#include <stdatomic.h>

extern atomic_bool engines_locked __attribute__((visibility("hidden")));

/* Sleeps in short steps until it has the lock. */
__attribute__((cold)) void engine_lock_slowly(void);

static inline void engine_lock(void)
{
    if (atomic_exchange_explicit(&engines_locked, true, memory_order_acquire))
        engine_lock_slowly();
}

static inline void engine_unlock(void)
{
    atomic_store_explicit(&engines_locked, false, memory_order_release);
}
#endif

static inline int64_t engine_unlock_after(int64_t result)
{
    engine_unlock();
    return result;
}

/* These evaluate an expression under the lock. `type` is its integer type. */
#define LOCKED(type, expression) (engine_lock(), (type)engine_unlock_after((int64_t)(expression)))
#define LOCKED_VOID(expression) (engine_lock(), (expression), engine_unlock())

#endif
