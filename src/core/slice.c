#include "slice.h"

/* The time slice in which a process hands a lock from task to task. */
#define MIN_SLICE (50 * ARL_MS)
/* The limit to which the slice grows without a server-side queue, while no other process takes the lock. */
#define MAX_SLICE (800 * ARL_MS)
#define GROWTH_TENTHS 3 /* each such slice is this many tenths longer than the previous one */
/* Gaps in which the key stays free for polling clients: their minimum and maximum length. */
#define GAP_MIN (4 * ARL_MS)
#define GAP_MAX (100 * ARL_MS)
#define GAP_SHARE 25 /* the gaps take one part in this many of the time */
/* Expected overrun of a gap: ARL_TIMER_SLACK, and the resolution of the loop's timers. It counts toward the
 * share unless local tasks are waiting. */
#define GAP_OVERRUN (3 * ARL_MS)
/* Tasks that a slice is assumed to serve, until one has been measured. */
#define ASSUMED_HOLDS 4
/* Maximum divisor of the polling backoff. The divisor is the number of slices that the local waiters need; it
 * also slows the increase of the backoff. */
#define MAX_POLLERS 5

void arl_slice_init(struct arl_slice *slice)
{
    *slice = (struct arl_slice){.length = MIN_SLICE, .holds = ASSUMED_HOLDS};
}

void arl_slice_begin(struct arl_slice *slice, arl_ns now)
{
    if (slice->continues) {
        slice->continues = false;
        arl_slice_handed_off(slice);
        return;
    }
    if (slice->backed_off)
        slice->length = arl_ns_min(slice->length / 10 * (10 + GROWTH_TENTHS), MAX_SLICE);
    slice->backed_off = false;
    slice->began_at = now;
    slice->holds = 1;
}

void arl_slice_handed_off(struct arl_slice *slice)
{
    slice->holds += slice->holds < UINT32_MAX;
}

void arl_slice_found_taken(struct arl_slice *slice)
{
    *slice = (struct arl_slice){.length = MIN_SLICE, .holds = slice->holds, .waited = true};
}

void arl_slice_end(struct arl_slice *slice, arl_ns now)
{
    slice->began_at = arl_ns_min(slice->began_at, now - slice->length);
}

bool arl_slice_is_over(const struct arl_slice *slice, arl_ns now)
{
    return now - slice->began_at >= slice->length;
}

int arl_slice_pollers(const struct arl_slice *slice, uint32_t waiters)
{
    uint32_t slices = waiters / slice->holds;
    return slices < 1 ? 1 : slices > MAX_POLLERS ? MAX_POLLERS : (int)slices;
}

arl_ns arl_slice_gap(const struct arl_slice *slice, bool backlog, struct arl_random *random, arl_ns now)
{
    arl_ns share = (now - slice->began_at) / GAP_SHARE;
    arl_ns gap = arl_ns_min(arl_ns_max(share, GAP_MIN), GAP_MAX);
    /* With a backlog K is never free between holds, so polling clients get the overrun on top of their
     * share. */
    arl_ns charged = backlog ? gap : gap + GAP_OVERRUN;
    /* A share that is shorter than a gap earns one with the probability share / charged. */
    bool earned = arl_random_between(random, 0, charged - 1) < share;
    return earned ? gap : 0;
}
