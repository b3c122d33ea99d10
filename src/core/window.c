#include "window.h"

#include "verb.h"

#define BYTES_PER_WEIGHT 100
/* Initial window of unanswered commands, as a weight: about the initial congestion window of TCP, 13 kB. */
#define MIN_WINDOW 128
#define MAX_GROWTH 1000000
/* Maximum growth of the window by one reply. The round trip of a large command is mostly its own transfer, so
 * its reply is timely even if the link is full. */
#define MAX_GROWTH_PER_REPLY (MIN_WINDOW / 2)
/* The queueing delay up to which the window grows. It is as generous as the leases allow, because a busy
 * event loop delays replies just as a slow link does. A burst can delay a renewal by a fifth of the shortest
 * lease, plus the time to transmit the initial window. */
#define QUEUEING_SHARE 20                 /* one part in this many of the shortest TTL */
#define MAX_QUEUEING_DELAY (500 * ARL_MS) /* upper limit of that delay */
/* The round trip is measured again after this long without a timely reply, and the window is reset after this
 * long without a burst, because the route may have changed. */
#define REMEASURE_AFTER (2 * ARL_SECOND)

uint8_t arl_window_weight(enum arl_verb verb, size_t key_length)
{
    bool runs_queue_script = arl_kinds[verb].script == ARL_JOIN;
    size_t keys = runs_queue_script ? 2 : 1; /* that script names K and its queue */
    size_t weight = keys + keys * key_length / BYTES_PER_WEIGHT;
    return weight < UINT8_MAX ? (uint8_t)weight : UINT8_MAX;
}

bool arl_window_is_open(const struct arl_window *window)
{
    return !window->draining && window->in_flight < MIN_WINDOW + window->growth;
}

/* Returns whether the initial window is full. */
static bool needs_growth(const struct arl_window *window)
{
    return window->in_flight >= MIN_WINDOW;
}

void arl_window_sent(struct arl_window *window, uint8_t weight, arl_ns now)
{
    if (!needs_growth(window) && now - window->needed_at > REMEASURE_AFTER)
        window->growth = 0;
    window->in_flight += weight;
}

void arl_window_replied(struct arl_window *window, uint8_t weight, arl_ns sent_at, bool backlog, arl_ns ttl,
                        arl_ns now)
{
    arl_ns round_trip = arl_ns_max(now - sent_at, 1);
    bool skipped_window = weight == 0;
    if (skipped_window)
        return;
    if (needs_growth(window))
        window->needed_at = now;
    window->in_flight -= weight;
    if (window->round_trip == 0 || round_trip < window->round_trip)
        window->round_trip = round_trip;
    bool timely = round_trip <= window->round_trip + arl_ns_min(ttl / QUEUEING_SHARE, MAX_QUEUEING_DELAY);
    if (timely) {
        window->timely_at = now;
        uint32_t step = 3u * weight; /* the window quadruples with each round trip */
        if (backlog && window->growth < MAX_GROWTH)
            window->growth += step < MAX_GROWTH_PER_REPLY ? step : MAX_GROWTH_PER_REPLY;
    } else {
        window->growth -= weight < window->growth ? weight : window->growth;
        window->draining |= backlog && now - window->timely_at > REMEASURE_AFTER;
    }
    if (window->in_flight == 0 && (window->draining || !backlog)) {
        window->round_trip = 0;
        window->draining = false;
    }
}
