/* clock.h - the local clock of a process, which has its own origin and drifts against true time (the
 * server's). Safety rule 1 tolerates a drift of 1%, and its 2 ms allow for a server that expires a key
 * slightly early. */
#ifndef SIM_CLOCK_H
#define SIM_CLOCK_H

#include "core/ticks.h"

#define CLOCK_DRIFT_MAX 10000 /* This is 1% in parts per million. */
/* A duration on one clock is within these percentages of that on another, with room for twice the drift. */
#define CLOCK_SLOW_PERCENT 98
#define CLOCK_FAST_PERCENT 102
#define CLOCK_MILLION 1000000
#define CLOCK_FAR (ARL_NEVER / CLOCK_MILLION / 2) /* No schedule lasts this long (76 minutes). */

struct clock {
    arl_ns origin; /* The local time at true time 0. */
    arl_ns drift;  /* How fast the clock is, in parts per million. A slow clock has a negative drift. */
};

/* Converts a true time to local time. */
static inline arl_ns clock_shows(const struct clock *clock, arl_ns at)
{
    return clock->origin + at + at * clock->drift / CLOCK_MILLION;
}

/* Returns the first true time at which the clock shows at least `local`, or ARL_NEVER beyond CLOCK_FAR. */
static inline arl_ns clock_reaches(const struct clock *clock, arl_ns local)
{
    arl_ns passed = local - clock->origin;
    if (passed > CLOCK_FAR)
        return ARL_NEVER;
    if (passed <= 0)
        return 0;
    arl_ns at = passed * CLOCK_MILLION / (CLOCK_MILLION + clock->drift);
    while (at > 0 && clock_shows(clock, at - 1) >= local)
        at--;
    while (clock_shows(clock, at) < local)
        at++;
    return at;
}

#endif
