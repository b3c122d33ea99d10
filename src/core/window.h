/* window.h - flow control: how much may be written before replies arrive.
 *
 * A renewal cannot overtake commands that were written before it, so a burst must wait here and not in the
 * network. The window grows while the delay of replies is small compared with the shortest lease, and shrinks
 * otherwise. Renewals are not counted and never wait. Sizes are weights: see arl_window_weight. */
#ifndef ARL_WINDOW_H
#define ARL_WINDOW_H

#include "arl.h"

/* A new connection starts with all zeros. */
struct arl_window {
    uint32_t in_flight; /* weight of the unanswered commands */
    uint32_t growth;    /* weight that is allowed beyond the minimum */
    arl_ns round_trip;  /* ns: the shortest since the connection was idle; 0: not measured */
    arl_ns timely_at;   /* ns: time of the latest reply without excessive queueing delay */
    arl_ns needed_at;   /* ns: when the minimum was last exceeded */
    bool draining;      /* closed until nothing is in flight, to measure the round trip again */
};

/* Returns the approximate size of a command in units of 100 bytes. */
uint8_t arl_window_weight(enum arl_verb verb, size_t key_length);

bool arl_window_is_open(const struct arl_window *window);

void arl_window_sent(struct arl_window *window, uint8_t weight, arl_ns now);

/* Records the reply to a command written at `sent_at` (ns). `backlog`: more commands wait to be written.
 * `ttl` (ns): the shortest lease in use. */
void arl_window_replied(struct arl_window *window, uint8_t weight, arl_ns sent_at, bool backlog, arl_ns ttl,
                        arl_ns now);

#endif
