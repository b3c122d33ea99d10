/* slice.h - fairness between processes: the time slice in which a process hands a lock from task to task, and
 * the gaps that it then leaves for other processes. */
#ifndef ARL_SLICE_H
#define ARL_SLICE_H

#include "backoff.h"

struct arl_slice {
    arl_ns began_at; /* ns: when the server granted K to this process */
    arl_ns length;   /* ns */
    uint32_t holds;  /* tasks that got K in the current or the latest slice; at least 1 */
    bool waited;     /* K was taken at the first attempt */
    bool backed_off; /* a backoff followed the latest slice, and no attempt was made since */
    bool continues;  /* the next lease is a hand-off through the server, and belongs to this slice */
};

void arl_slice_init(struct arl_slice *slice);

/* Records that the server granted K. Without a server-side queue, slices grow as long as K is found free
 * after each backoff. */
void arl_slice_begin(struct arl_slice *slice, arl_ns now);

/* Records a hand-off from one task to the next. */
void arl_slice_handed_off(struct arl_slice *slice);

/* Records that an attempt found K taken. */
void arl_slice_found_taken(struct arl_slice *slice);

/* Returns whether it is time to release K to other processes. */
bool arl_slice_is_over(const struct arl_slice *slice, arl_ns now);

/* Returns how many polling clients (at least 1) this process is equivalent to with this many waiters. In
 * other libraries each task polls separately and a success is one hold; here a success is a whole slice. */
int arl_slice_pollers(const struct arl_slice *slice, uint32_t waiters);

/* Returns how long (ns) K should stay free for clients that can only poll, before the queue continues; 0: no
 * gap. These clients get 4% of the time, and up to 7% if local tasks are waiting (`backlog`). */
arl_ns arl_slice_gap(const struct arl_slice *slice, bool backlog, struct arl_random *random, arl_ns now);

/* Ends the slice early: the next release goes to the server. */
void arl_slice_end(struct arl_slice *slice, arl_ns now);

#endif
