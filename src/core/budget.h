/* budget.h - the retry budget of a connection: how often releases may be sent again after error replies.
 *
 * Retries must not keep an overloaded or rate-limited server failing, however many tokens need one. A few may
 * be sent at once, the rest at a steady pace. Retries that succeed earn more, so recovery is quick. */
#ifndef ARL_BUDGET_H
#define ARL_BUDGET_H

#include "arl.h"

struct arl_budget {
    arl_ns next_at;     /* ns: when the pace allows the next retry */
    arl_ns error_at;    /* ns: the latest error reply to any command */
    uint32_t successes; /* of other commands */
    uint32_t earned;    /* retries allowed beyond the pace, until the next error reply */
};

/* The full budget of a new connection. */
void arl_budget_init(struct arl_budget *budget, arl_ns now);

/* From when on (ns) the next retry may be sent. */
arl_ns arl_budget_ready_at(const struct arl_budget *budget);

/* A retry is sent. */
void arl_budget_spend(struct arl_budget *budget, arl_ns now);

void arl_budget_earn(struct arl_budget *budget, uint32_t retries);

/* A command other than a release succeeded: a share of that traffic may be retries. */
void arl_budget_success(struct arl_budget *budget);

/* Any command got an error reply. */
void arl_budget_error(struct arl_budget *budget, arl_ns now);

#endif
