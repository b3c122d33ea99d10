/* overload.h - one engine with hundreds of keys, behind a slow or long link, a rate limiter, or a busy server.
 *
 * The fleet has too few keys for a burst. Here each key has one task, so the server is only a table of expiry
 * times, and what is checked is load: commands per operation, resets, lost leases, and the time to finish. */
#ifndef SIM_OVERLOAD_H
#define SIM_OVERLOAD_H

struct sim;

/* Draws a scenario from sim->dice and runs it from time 0. Findings go to sim_blame. Resets sim->now to 0. */
void overload_run(struct sim *sim);

#endif
