/* main.c - runs a series of schedules, or one schedule with its trace.
 *
 *     sim [-n COUNT] [-s FIRST_SEED] [-k safe|unsafe|both|failover|all] [-t SECONDS] [-c JOBS]
 *         [-j JUDGE] [-g] [-v]
 *
 * The program runs consecutive seeds in JOBS processes, until COUNT schedules have had enough traffic to
 * count or SECONDS have passed. Groups of four seeds are alternately brief and long. With `both`, every
 * fourth seed is unsafe. With `all`, half of the seeds are failover schedules instead.
 *
 * -j enables only one checker (belief, wire, liveness or exclusion). -g continues after a violation and
 * counts the violations of each checker. -v prints the trace. The exit status is 1 if there was a
 * violation. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "core.h"
#include "runner.h"

static int usage(void)
{
    fputs(
        "usage: sim [-n count] [-s first seed] [-k safe|unsafe|both|failover|all] [-t seconds] [-c jobs] [-j judge] [-g] [-v]\n",
        stderr);
    return -1;
}

static int read_judge(struct options *options, const char *name)
{
    for (int judge = JUDGE_NONE + 1; judge < JUDGES; judge++) {
        if (strcmp(name, sim_judge_name((enum judge)judge)) == 0) {
            options->judges = 1u << judge;
            return 0;
        }
    }
    return usage();
}

static int read_kinds(struct options *options, const char *name)
{
    options->kinds = 0;
    for (int kind = 0; kind < KINDS; kind++) {
        if (strcmp(name, plan_kind_name((enum kind)kind)) == 0 || strcmp(name, "all") == 0 ||
            (strcmp(name, "both") == 0 && kind != KIND_FAILOVER))
            options->kinds |= 1u << kind;
    }
    return options->kinds != 0 ? 0 : usage();
}

static int read_option(struct options *options, char letter, const char *value)
{
    switch (letter) {
    case 'n':
        options->count = atol(value);
        return 0;
    case 's':
        options->first = strtoull(value, NULL, 0);
        return 0;
    case 't':
        options->seconds = atof(value);
        return 0;
    case 'c':
        options->jobs = atoi(value);
        return 0;
    case 'j':
        return read_judge(options, value);
    default:
        return read_kinds(options, value);
    }
}

static int read_options(struct options *options, int count, char **words)
{
    for (int i = 1; i < count; i++) {
        const char *word = words[i];
        if (strcmp(word, "-g") == 0)
            options->keep_going = true;
        else if (strcmp(word, "-v") == 0)
            options->trace = true;
        else if (word[0] != '-' || word[1] == '\0' || strchr("nsktcj", word[1]) == NULL || ++i == count)
            return usage();
        else if (read_option(options, word[1], words[i]) != 0)
            return -1;
    }
    return 0;
}

int main(int count, char **words)
{
    struct options options = {
        .first = 1, .count = 1000, .seconds = 1e9, .jobs = 1, .judges = ~0u, .kinds = ~0u};
    if (read_options(&options, count, words) != 0)
        return 2;
    if (core_releases[0] == NULL)
        puts("The comparison with earlier releases is skipped: it needs the git history.");
    for (int i = 0; i < CORE_RELEASES && core_releases[i] != NULL; i++) {
        if (memcmp(core_current.contract, core_releases[i]->contract, sizeof(core_current.contract)) != 0) {
            fputs("the types in arl.h have changed: core.c must convert them for the earlier engines\n",
                  stderr);
            return 2;
        }
    }
    if (options.trace)
        options.jobs = 1;
    return runner_run(&options);
}
