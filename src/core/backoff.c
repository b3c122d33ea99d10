#include "backoff.h"

/* Polling: the backoff between attempts is random, from POLL_MIN to POLL_MAX, plus an increase. */
#define POLL_MIN (20 * ARL_MS)
#define POLL_MAX (100 * ARL_MS)
#define POLL_INCREASE (60 * ARL_MS)      /* the increase for each failed attempt after the second */
#define POLL_MAX_INCREASE (400 * ARL_MS) /* the maximum total increase */
/* Releases: the backoff after an error reply. Jitter shortens each by up to half. */
#define RELEASE_BACKOFF_FIRST (50 * ARL_MS)     /* doubles with each error */
#define RELEASE_BACKOFF_MAX (400 * ARL_MS)      /* the limit of that doubling */
#define RELEASE_BACKOFF_ERRORS 100              /* non-transient errors before the final backoff */
#define RELEASE_BACKOFF_FINAL (30 * ARL_SECOND) /* applies from then on */

/* splitmix64, which accepts any seed. */
static uint64_t next_random(struct arl_random *random)
{
    uint64_t word = (random->state += UINT64_C(0x9E3779B97F4A7C15));
    word = (word ^ (word >> 30)) * UINT64_C(0xBF58476D1CE4E5B9);
    word = (word ^ (word >> 27)) * UINT64_C(0x94D049BB133111EB);
    return word ^ (word >> 31);
}

arl_ns arl_random_between(struct arl_random *random, arl_ns low, arl_ns high)
{
    if (high <= low)
        return low;
    uint64_t span = (uint64_t)high - (uint64_t)low + 1; /* the bias of % is below 1e-9 for spans of minutes */
    return low + (arl_ns)(next_random(random) % span);
}

arl_ns arl_backoff_schedule(struct arl_random *random, int64_t attempts, arl_ns low, arl_ns high)
{
    arl_ns mean = low / 2 + high / 2, half = (high - low) / 2;
    /* 1 + 2 + .. + (attempts - 3) */
    double growing = attempts > 3 ? (double)(attempts - 3) * (double)(attempts - 2) / 2 : 0;
    double total =
        (double)arl_ns_max(mean, ARL_MS) * (double)attempts + (double)mean * growing - (double)half;
    if (attempts <= 0)
        return 0;
    arl_ns jitter = arl_random_between(random, 0, 2 * half);
    return total < (double)(ARL_NEVER / 2) ? arl_ns_add((arl_ns)total, jitter) : ARL_NEVER;
}

arl_ns arl_backoff_poll(struct arl_random *random, int failed)
{
    arl_ns increase = failed > 2 ? (failed - 2) * POLL_INCREASE : 0;
    return arl_ns_min(increase, POLL_MAX_INCREASE) + arl_random_between(random, POLL_MIN, POLL_MAX);
}

arl_ns arl_backoff_release(struct arl_random *random, int errors)
{
    arl_ns longest = errors < ARL_RELEASE_DOUBLINGS    ? RELEASE_BACKOFF_FIRST << errors
                     : errors < RELEASE_BACKOFF_ERRORS ? RELEASE_BACKOFF_MAX
                                                       : RELEASE_BACKOFF_FINAL;
    return arl_random_between(random, longest / 2, longest);
}
