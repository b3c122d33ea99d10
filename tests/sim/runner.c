#include "runner.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

/* A worker takes this many seeds at a time. */
#define BLOCK 32

double runner_seconds(void)
{
    struct timespec now;
    timespec_get(&now, TIME_UTC);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* Returns the kind of a seed's schedule, which does not depend on the other seeds that are run. */
static enum kind kind_of(const struct options *options, uint64_t seed)
{
    bool safe = options->kinds >> KIND_SAFE & 1, unsafe = options->kinds >> KIND_UNSAFE & 1;
    if (options->kinds >> KIND_FAILOVER & 1 && (!safe || seed % 16 >= 8))
        return KIND_FAILOVER;
    return safe && (!unsafe || seed % 4 != 3) ? KIND_SAFE : KIND_UNSAFE;
}

static void count_failover(const struct sim *sim, struct totals *totals)
{
    totals->failovers[sim->plan.control]++;
    totals->overlaps[sim->plan.control] += sim->overlapped;
    for (int i = SEEN_FIRST_FAILOVER; sim->plan.control == CONTROL_NONE && i < SEEN_KINDS; i++)
        totals->seen[i] += sim->seen[i];
}

static void run_seed(struct sim *sim, const struct options *options, struct totals *totals, uint64_t seed)
{
    if (sim_run(sim, seed, kind_of(options, seed), (seed >> 2) % 2 == 0) != 0) {
        totals->found[sim->failed_judge]++;
        fflush(stdout);
        if (!options->keep_going)
            totals->stop = true;
    }
    totals->schedules++;
    totals->counted += sim_counts(sim) || options->trace;
    totals->acquisitions += sim->acquisitions;
    totals->faults += sim->faults_happened;
    totals->stalls += sim->stalls;
    totals->watchdog_renewals += sim->watchdog_renewals;
    totals->queued += sim->queued;
    totals->scripts += sim->scripts.count;
    totals->late_ticks += sim->late_ticks;
    for (int i = 0; i < SEEN_FIRST_FAILOVER; i++)
        totals->seen[i] += sim->seen[i];
    if (sim->plan.failover)
        count_failover(sim, totals);
}

/* Runs blocks of seeds until there are enough. A block is always finished, so that no seed is left out. */
static void work(const struct options *options, struct totals *totals)
{
    double until = runner_seconds() + options->seconds;
    struct sim *sim = calloc(1, sizeof(*sim));
    if (sim == NULL)
        exit(2);
    sim->tracing = options->trace;
    sim->judges = options->judges;
    while (totals->counted < options->count && runner_seconds() < until && !totals->stop) {
        int block = options->count < BLOCK ? 1 : BLOCK;
        uint64_t seed = atomic_fetch_add(&totals->next, (unsigned)block);
        for (int i = 0; i < block && !totals->stop; i++)
            run_seed(sim, options, totals, seed + (unsigned)i);
    }
    sim_free(sim);
    free(sim);
}

static void print_coverage(struct totals *totals, const char *heading, int first, int end)
{
    puts(heading);
    for (int i = first; i < end; i++)
        printf("%10ld  %s\n", totals->seen[i], coverage_name((enum seen)i));
}

static void print_failovers(struct totals *totals)
{
    for (int i = 0; i < CONTROLS; i++)
        printf("failover, %s: two holders in %ld of %ld schedules\n", plan_control_name((enum control)i),
               totals->overlaps[i], totals->failovers[i]);
    print_coverage(totals, "schedules inside the guarantee in which:", SEEN_FIRST_FAILOVER, SEEN_KINDS);
}

static void print_totals(const struct options *options, struct totals *totals, double seconds)
{
    printf("seeds %llu to %llu: %ld schedules, %ld count; %.1f s, %.0f a minute\n",
           (unsigned long long)options->first, (unsigned long long)totals->next - 1, totals->schedules,
           totals->counted, seconds, (double)totals->counted * 60 / seconds);
    printf("%ld acquisitions, %ld leases by the server's queue, %ld faults, %ld of them blocked loops; "
           "%ld renewals by watchdogs, %ld scripts, %ld late ticks\n",
           totals->acquisitions, totals->queued, totals->faults, totals->stalls, totals->watchdog_renewals,
           totals->scripts, totals->late_ticks);
    if (!options->trace)
        print_coverage(totals, "schedules in which:", 0, SEEN_FIRST_FAILOVER);
    if (totals->failovers[CONTROL_NONE] > 0 && !options->trace)
        print_failovers(totals);
    for (int judge = JUDGE_NONE + 1; judge < JUDGES; judge++) {
        if (totals->found[judge] > 0)
            printf("judge %s: %ld violations\n", sim_judge_name((enum judge)judge), totals->found[judge]);
    }
}

/* Waits for the workers. Returns 0, or 2 if one of them has crashed. */
static int wait_for_all(int workers)
{
    int code = 0;
    for (int status; workers > 0; workers--) {
        if (wait(&status) < 0 || !WIFEXITED(status) || WEXITSTATUS(status) != 0)
            code = 2;
    }
    return code;
}

static int run_all(const struct options *options, struct totals *totals)
{
    if (options->jobs < 2) {
        work(options, totals);
        return 0;
    }
    fflush(stdout);
    for (int i = 0; i < options->jobs; i++) {
        pid_t child = fork();
        if (child < 0)
            return 2;
        if (child == 0) {
            work(options, totals);
            exit(0);
        }
    }
    return wait_for_all(options->jobs);
}

int runner_run(const struct options *options)
{
    double started = runner_seconds();
    struct totals *totals =
        mmap(NULL, sizeof(*totals), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (totals == MAP_FAILED)
        return 2;
    totals->next = options->first;
    int code = run_all(options, totals);
    print_totals(options, totals, runner_seconds() - started);
    for (int judge = JUDGE_NONE + 1; code == 0 && judge < JUDGES; judge++)
        code = totals->found[judge] > 0;
    munmap(totals, sizeof(*totals));
    return code;
}
