/* failover.h - the faults of replicated servers: partitions, promotions, crashes and lost data.
 *
 * Unless the schedule is a control, they stay within the conditions of docs/operations/failover.md:
 * without a majority, the old primary stops serving before the promotion. With one, any server may follow
 * any primary. */
#ifndef SIM_FAILOVER_H
#define SIM_FAILOVER_H

#include "fault.h"

void failover_start(struct sim *sim);

/* Injects FAULT_PROMOTE or a later kind. Returns false if the fault had nothing to affect. */
bool failover_inject(struct sim *sim, struct process *process, enum fault_kind kind);

/* Ends all partitions, starts all servers and points them at the latest primary. */
void failover_stop(struct sim *sim);

#endif
