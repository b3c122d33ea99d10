/* runner.h - runs many schedules in parallel. The worker processes share one sequence of seeds and one set
 * of totals. */
#ifndef SIM_RUNNER_H
#define SIM_RUNNER_H

#include <stdatomic.h>

#include "sim.h"

struct options {
    uint64_t first;
    long count;
    double seconds;
    int jobs;
    unsigned judges; /* The enabled checkers, as bits of enum judge. */
    unsigned kinds;  /* The enabled kinds of schedule, as bits of enum kind. */
    bool keep_going;
    bool trace;
};

struct totals {
    atomic_ullong next; /* The first seed that no worker has taken. */
    atomic_long schedules, counted, acquisitions, faults, stalls, watchdog_renewals, queued, scripts,
        late_ticks;
    atomic_long failovers[CONTROLS], overlaps[CONTROLS]; /* These count schedules. */
    atomic_long seen[SEEN_KINDS];                        /* These count schedules. */
    atomic_long found[JUDGES];
    atomic_bool stop;
};

double runner_seconds(void);

/* Runs the schedules and prints the totals. Returns the exit status: 0 on success, 1 after a violation, or
 * 2 if the schedules could not be run. */
int runner_run(const struct options *options);

#endif
