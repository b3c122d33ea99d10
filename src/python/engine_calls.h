/* engine_calls.h - makes this layer call the engine under the engine lock (rescue/engine_lock.h).
 *
 * The rescue thread reads the queues and their holders, and changes leases and its own records. Every function that could
 * race with that is listed here; tests/lint/test_engine_calls.py has the others. Between two calls, a lease may become
 * longer, and nothing else changes. The arguments are evaluated under the lock too. */
#ifndef PYTHON_ENGINE_CALLS_H
#define PYTHON_ENGINE_CALLS_H

#include "core/arl.h"
#include "rescue/engine_lock.h"

#define arl_acquire(...) LOCKED(int, arl_acquire(__VA_ARGS__))
#define arl_extend(...) LOCKED(int, arl_extend(__VA_ARGS__))
#define arl_extend_by(...) LOCKED(int, arl_extend_by(__VA_ARGS__))
#define arl_release(...) LOCKED(int, arl_release(__VA_ARGS__))
#define arl_release_lapsed(...) LOCKED(int, arl_release_lapsed(__VA_ARGS__))
#define arl_reply(...) LOCKED(int, arl_reply(__VA_ARGS__))
#define arl_submit(...) LOCKED(int, arl_submit(__VA_ARGS__))
#define arl_verify(...) LOCKED(int, arl_verify(__VA_ARGS__))
#define arl_confirm(...) LOCKED(bool, arl_confirm(__VA_ARGS__))
#define arl_renewed(...) LOCKED(bool, arl_renewed(__VA_ARGS__))
#define arl_lookup_began(...) LOCKED(uint64_t, arl_lookup_began(__VA_ARGS__))
#define arl_connect_budget(...) LOCKED(arl_ns, arl_connect_budget(__VA_ARGS__))
#define arl_overdue(...) LOCKED(arl_ns, arl_overdue(__VA_ARGS__))
#define arl_remaining(...) LOCKED(arl_ns, arl_remaining(__VA_ARGS__))
#define arl_next(...) LOCKED(enum arl_output_kind, arl_next(__VA_ARGS__))
#define arl_abandon_all(...) LOCKED_VOID(arl_abandon_all(__VA_ARGS__))
#define arl_close(...) LOCKED_VOID(arl_close(__VA_ARGS__))
#define arl_connected(...) LOCKED_VOID(arl_connected(__VA_ARGS__))
#define arl_disconnected(...) LOCKED_VOID(arl_disconnected(__VA_ARGS__))
#define arl_end_at(...) LOCKED_VOID(arl_end_at(__VA_ARGS__))
#define arl_get_status(...) LOCKED_VOID(arl_get_status(__VA_ARGS__))
#define arl_lookup_answered(...) LOCKED_VOID(arl_lookup_answered(__VA_ARGS__))
#define arl_push(...) LOCKED_VOID(arl_push(__VA_ARGS__))
#define arl_redirect(...) LOCKED_VOID(arl_redirect(__VA_ARGS__))
#define arl_refuse_renewed(...) LOCKED_VOID(arl_refuse_renewed(__VA_ARGS__))
#define arl_resumed(...) LOCKED_VOID(arl_resumed(__VA_ARGS__))
#define arl_sentinel_replied(...) LOCKED_VOID(arl_sentinel_replied(__VA_ARGS__))
#define arl_tick_late(...) LOCKED_VOID(arl_tick_late(__VA_ARGS__))
#define arl_unreachable(...) LOCKED_VOID(arl_unreachable(__VA_ARGS__))

#endif
