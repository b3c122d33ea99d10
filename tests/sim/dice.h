/* dice.h - the random number generator. Every random choice of a schedule comes from here, and so from its
 * seed.
 *
 *  C leaves the order of a call's arguments, of an initializer's members and of most operands to the
 * compiler. Draw at most once among them, also through other functions, or a seed will differ between
 * compilers and processors. */
#ifndef SIM_DICE_H
#define SIM_DICE_H

#include <stdbool.h>
#include <stdint.h>

#include "core/ticks.h"

struct dice {
    uint64_t state;
};

uint64_t dice_word(struct dice *dice);

/* Returns a uniformly distributed value in [low, high], or `low` if high <= low. */
arl_ns dice_between(struct dice *dice, arl_ns low, arl_ns high);

/* Returns a value in [low, high] whose orders of magnitude are equally likely. `low` must be positive. */
arl_ns dice_magnitude(struct dice *dice, arl_ns low, arl_ns high);

/* Returns a value from 0 to count - 1. */
int dice_below(struct dice *dice, int count);

/* Returns true with a probability of `percent` percent. */
bool dice_chance(struct dice *dice, int percent);

#endif
