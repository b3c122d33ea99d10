/* agenda.h - the queue of future events. Alarms fire in the order of their times, and alarms with equal
 * times fire in the order in which they were set. */
#ifndef SIM_AGENDA_H
#define SIM_AGENDA_H

#include <stdbool.h>
#include <stdint.h>

#include "core/ticks.h"

struct sim;

/* An alarm is embedded in the struct that it concerns. */
struct alarm {
    arl_ns at;      /* When the alarm fires. This is valid while it is set. */
    uint32_t place; /* Its index in the heap plus 1, or 0 if it is not set. */
    void (*fire)(struct sim *sim, struct alarm *alarm);
};

/* An entry repeats the alarm's time, so that a comparison does not have to load the alarm. */
struct agenda_entry {
    arl_ns at;      /* When the alarm fires. */
    uint64_t order; /* This breaks ties between equal times. */
    struct alarm *alarm;
};

struct agenda {
    struct agenda_entry *heap;
    uint32_t count;
    uint32_t capacity;
    uint64_t order; /* The order of the next alarm that is set. */
};

/* Returns the struct of `type` whose field `member` is the alarm. */
#define ALARM_OF(alarm, type, member) ((type *)(void *)((char *)(alarm) - offsetof(type, member)))

static inline bool alarm_is_set(const struct alarm *alarm)
{
    return alarm->place != 0;
}

/* Sets or moves an alarm, or unsets it if `at` is ARL_NEVER. Ends the program if memory runs out. */
void agenda_set(struct agenda *agenda, struct alarm *alarm, arl_ns at);
void agenda_unset(struct agenda *agenda, struct alarm *alarm);

/* Removes and returns the first alarm, or returns NULL if none is set. */
struct alarm *agenda_pop(struct agenda *agenda);

/* Unsets all alarms, and keeps the heap's memory for the next schedule. */
void agenda_clear(struct agenda *agenda);
/* Frees the heap's memory. */
void agenda_free(struct agenda *agenda);

#endif
