/* address.h - where a client's address leads, and the lookups by which a process finds that out (rule R4).
 *
 * Only the loop and the watchdog thread use the address. The rescue thread reaches its server without it. */
#ifndef SIM_ADDRESS_H
#define SIM_ADDRESS_H

#include "net.h"

#define LOOKUPS_MAX 4 /* This limit applies to the unanswered lookups of a process. */

/* These keep the loop and the watchdog thread from connecting, although the server is reachable. */
enum cut_off {
    CUT_OFF_MOVED,   /* The address leads to a host that does not respond. */
    CUT_OFF_SILENT,  /* The resolver or the sentinels do not respond. */
    CUT_OFF_BUSY,    /* The loop runs only between calls that keep the GIL, so that its attempts time out. */
    CUT_OFF_ROTATED, /* Lookups name other addresses of its server, but its connection is not broken. */
    CUT_OFFS
};

struct lookup {
    struct alarm answer; /* This is unset while the lookup is unused. */
    struct process *process;
    uint64_t number; /* The engine's number for it. */
    int order;       /* The checker's number for it. */
    bool same_server;
};

struct address {
    int server; /* The server of the latest lock connection, counted like sim->latest_primary. */
    enum cut_off cut_off;
    arl_ns cut_off_until;
    bool sentinel_replies; /* A subscribed sentinel still replies during that time. */
    struct alarm attempt;  /* This fires when the loop begins a connection attempt. */
    struct alarm call;     /* This fires when the next call of CUT_OFF_BUSY begins. */
    struct lookup lookups[LOOKUPS_MAX];
};

void address_start(struct process *process);
/* Discards the lookups of a process that has died. */
void address_stop(struct sim *sim, struct process *process);

/* Makes the loop begin a lookup at that time, or as soon after it as the loop runs. */
void address_attempt_at(struct sim *sim, struct process *process, arl_ns at);
/* Begins a lookup on the loop or on the watchdog thread. */
void address_look_up(struct sim *sim, struct process *process, enum owner thread);

/* Returns whether the connection attempts of the loop and of the watchdog thread fail. */
bool address_is_cut_off(const struct sim *sim, const struct process *process);

/* Injects a fault of enum cut_off, which may begin during a stall. */
void address_cut_off(struct sim *sim, struct process *process);

#endif
