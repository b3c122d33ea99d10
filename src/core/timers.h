/* timers.h - a min-heap of deadlines. The heap stores pointers to nodes that it does not own. Capacity is
 * reserved in advance, so setting a timer never fails. */
#ifndef ARL_TIMERS_H
#define ARL_TIMERS_H

#include "arl.h"

struct arl_timer {
    arl_ns at;      /* ns: when it is due; valid while set */
    uint32_t place; /* 1 + index in the heap; 0: not set */
    uint32_t kind;  /* defined by the user: the type of the enclosing struct */
};

struct arl_timers {
    struct arl_timer **heap; /* the earliest at [0] */
    uint32_t count;          /* timers that are set */
    uint32_t capacity;       /* allocated entries */
    uint32_t reserved;       /* reserved entries */
};

static inline bool arl_timer_is_set(const struct arl_timer *timer)
{
    return timer->place != 0;
}

/* Reserves capacity for one more node. Returns 0 or ARL_ENOMEM. */
int arl_timers_reserve(struct arl_timers *timers, const struct arl_settings *settings);

/* Cancels a reservation; the node must not be set. Cancelling the last one frees the heap's memory. */
void arl_timers_unreserve(struct arl_timers *timers, const struct arl_settings *settings);

/* Frees the heap, but not the nodes. */
void arl_timers_free(struct arl_timers *timers, const struct arl_settings *settings);

/* Sets or moves a node that has a reservation; ARL_NEVER unsets it. O(log n). */
void arl_timers_set(struct arl_timers *timers, struct arl_timer *timer, arl_ns at);

void arl_timers_unset(struct arl_timers *timers, struct arl_timer *timer);

/* Returns the earliest node, or NULL. */
struct arl_timer *arl_timers_first(const struct arl_timers *timers);

#endif
