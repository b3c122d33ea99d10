/* budget.h - the retry budget of a connection, which limits the rate of release retries after error replies.
 *
 * Retries must not keep an overloaded or rate-limited server failing, however many tokens need one. A small
 * burst may be sent at once, and the rest at a steady rate. Successful retries earn more, so recovery is
 * quick. */
#ifndef ARL_BUDGET_H
#define ARL_BUDGET_H

#include "arl.h"

struct arl_budget {
    arl_ns next_at;     /* ns: when the rate allows the next retry */
    arl_ns error_at;    /* ns: time of the latest error reply to any command */
    uint32_t successes; /* successful commands other than releases */
    uint32_t earned;    /* retries allowed beyond the rate, until the next error reply */
};

/* Sets the full budget of a new connection. */
void arl_budget_init(struct arl_budget *budget, arl_ns now);

/* Returns the earliest time (ns) at which the next retry may be sent. */
arl_ns arl_budget_ready_at(const struct arl_budget *budget);

/* Records that a retry was sent. */
void arl_budget_spend(struct arl_budget *budget, arl_ns now);

void arl_budget_earn(struct arl_budget *budget, uint32_t retries);

/* Records the success of a command other than a release. Such traffic earns a share of retries. */
void arl_budget_success(struct arl_budget *budget);

/* Records an error reply to any command. */
void arl_budget_error(struct arl_budget *budget, arl_ns now);

#endif
