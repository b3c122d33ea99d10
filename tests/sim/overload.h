/* overload.h - one engine with hundreds of keys, behind a slow or long link, a rate limiter, or a busy
 * server.
 *
 *  Ordinary schedules have too few keys for a burst. Here each key has one task, so the server is only a
 * table of expiry times. The scenarios check load: commands per operation, resets, lost leases, and the
 * time to finish. */
#ifndef SIM_OVERLOAD_H
#define SIM_OVERLOAD_H

struct sim;

/* Draws a scenario from sim->dice, runs it from time 0, and resets sim->now to 0. Violations go to
 * sim_violation. */
void overload_run(struct sim *sim);

#endif
