/* backoff.h - jittered retry delays, generated from one injected seed. */
#ifndef ARL_BACKOFF_H
#define ARL_BACKOFF_H

#include "arl.h"

struct arl_random {
    uint64_t state; /* any value */
};

/* Returns a uniformly distributed duration (ns) in [low, high]; `low` if high <= low. */
arl_ns arl_random_between(struct arl_random *random, arl_ns low, arl_ns high);

/* Returns the total wait (ns) of a waiter with a retry count. The delay after failed attempt i (from 0) is
 * mean * max(0, i - 2) + uniform(low, high), where mean = (low + high) / 2; an attempt takes at least 1 ms.
 * Only one of the uniform terms is sampled; the others count as their mean. */
arl_ns arl_backoff_schedule(struct arl_random *random, int64_t attempts, arl_ns low, arl_ns high);

/* Returns the polling backoff (ns) after `failed` consecutive failed attempts: 20 to 100 ms, growing to 0.5
 * s. The bounds are constants, so that one waiter's settings cannot delay another waiter. */
arl_ns arl_backoff_poll(struct arl_random *random, int failed);

#define ARL_RELEASE_DOUBLINGS 3 /* error replies after which the backoff of a release stops doubling */

/* Returns the backoff (ns) before retrying a release that has had `errors` error replies: 50 ms, doubling to
 * 0.4 s, and 30 s after 100 errors (about half a minute). Jitter shortens it by up to half. */
arl_ns arl_backoff_release(struct arl_random *random, int errors);

#endif
