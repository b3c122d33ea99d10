#include "budget.h"

#define RETRY_BURST 8                 /* retries that may be sent at once */
#define RETRY_INTERVAL (200 * ARL_MS) /* interval between further retries */
/* The retry rate doubles after each such period without error replies, so that the backlog of a long outage
 * does not last for hours. */
#define RATE_DOUBLES_AFTER (5 * ARL_SECOND)
#define MAX_DOUBLINGS 8
#define SUCCESSES_PER_RETRY 5 /* successful commands other than releases that earn one retry */

void arl_budget_init(struct arl_budget *budget, arl_ns now)
{
    *budget = (struct arl_budget){.next_at = now - RETRY_BURST * RETRY_INTERVAL, .error_at = now};
}

arl_ns arl_budget_ready_at(const struct arl_budget *budget)
{
    return budget->earned > 0 ? ARL_AT_ONCE : budget->next_at;
}

void arl_budget_spend(struct arl_budget *budget, arl_ns now)
{
    if (budget->earned > 0) {
        budget->earned--;
        return;
    }
    arl_ns doublings = arl_ns_max(now - budget->error_at, 0) / RATE_DOUBLES_AFTER;
    arl_ns interval = RETRY_INTERVAL >> arl_ns_min(doublings, MAX_DOUBLINGS);
    budget->next_at = arl_ns_max(budget->next_at, now - (RETRY_BURST - 1) * interval) + interval;
}

void arl_budget_earn(struct arl_budget *budget, uint32_t retries)
{
    budget->earned += retries;
}

void arl_budget_success(struct arl_budget *budget)
{
    if (++budget->successes % SUCCESSES_PER_RETRY == 0)
        budget->earned++;
}

void arl_budget_error(struct arl_budget *budget, arl_ns now)
{
    budget->earned = 0;
    budget->error_at = now;
}
