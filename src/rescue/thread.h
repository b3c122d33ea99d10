/* thread.h - the rescue thread, which renews the leases that no thread of the application has renewed in time.
 *
 * There is one for the process, and it never needs the GIL. It sleeps until a lease of one of its targets could be in
 * danger, and runs the attempts (attempt.h) of all targets concurrently. docs/internals/core.md has its rules.
 *
 * Call these functions without the engine lock, and from one thread at a time. They wait for no I/O. */
#ifndef RESCUE_THREAD_H
#define RESCUE_THREAD_H

#include "rescue/attempt.h"

struct rescue_target; /* an engine, and the way to its server */

/* Registers the fork handlers, once for the process. A forked child has no thread and serves no inherited target. */
void rescue_init(void);

/* Creates a target, which is idle until rescue_check_by. `settings` is copied, and what it points to must outlive the
 * target. After a failure, and always on Windows, returns NULL and sets *problem to a constant text. */
struct rescue_target *rescue_target_new(const struct rescue_settings *settings,
                                        const struct net_settings *peer, const char **problem);

/* Ends the target's attempt. When this returns, the thread no longer uses the engine. */
void rescue_target_del(struct rescue_target *target);

/* Makes the thread check the target no later than `at` (ns), and starts the thread if necessary. */
void rescue_check_by(struct rescue_target *target, arl_ns at);

/* Returns whether the thread has renewed a lease of the target since the previous call. */
bool rescue_take_notice(struct rescue_target *target);

/* Makes one attempt with `settings->trial` on the calling thread, and returns its failure. This function alone waits
 * for I/O, and may be called concurrently. For ARL_RESCUE_NOT_COVERED, it sets *problem like rescue_target_new. */
enum arl_rescue_failure rescue_try(const struct rescue_settings *settings, const struct net_settings *peer,
                                   const char **problem);

/* Ends the thread and waits for it. Attempts continue after rescue_resume, which starts the thread if it has work. */
void rescue_pause(void);
void rescue_resume(void);

#endif
