/* slice.h - for how long a process hands a lock from task to task, and how it leaves room for others then. */
#ifndef ARL_SLICE_H
#define ARL_SLICE_H

#include "backoff.h"

struct arl_slice {
    arl_ns began_at; /* ns: when the server gave K to this process */
    arl_ns length;   /* ns */
    uint32_t holds;  /* tasks that got K in the current or the latest slice; at least 1 */
    bool waited;     /* K was somebody's when it was first asked for */
    bool paused;     /* the last slice was followed by a pause, and K not asked for since */
    bool continues;  /* the next lease is a hand-off through the server, and belongs to this slice */
};

void arl_slice_init(struct arl_slice *slice);

/* The server gave us K. Without a queue slices grow while K is found free after each pause. */
void arl_slice_begin(struct arl_slice *slice, arl_ns now);

/* K passes from one task to the next. */
void arl_slice_handed_off(struct arl_slice *slice);

/* K was found to be somebody's. */
void arl_slice_refused(struct arl_slice *slice);

/* Is it time to leave K to others? */
bool arl_slice_is_over(const struct arl_slice *slice, arl_ns now);

/* For how many polling clients (at least 1) this process stands with so many waiters. In other libraries each
 * task polls for itself and a success is one hold; here a success is a whole slice. */
int arl_slice_pollers(const struct arl_slice *slice, uint32_t waiters);

/* For how long (ns) K is to stay free for processes that can only poll, before the queue goes on; 0: not at
 * all. They get 4 % of the time, and up to 7 % where tasks of this process wait (`backlog`). */
arl_ns arl_slice_opening(const struct arl_slice *slice, bool backlog, struct arl_random *random, arl_ns now);

#endif
