/* coverage.h - counts the dangerous situations in the schedules. A run without violations means little
 * unless these situations have occurred. */
#ifndef SIM_COVERAGE_H
#define SIM_COVERAGE_H

#include "replication.h"

enum seen {
    SEEN_GAP,
    SEEN_SLOW_LEAVE,
    SEEN_DROPPED_IN_GAP,
    SEEN_ROLLBACK,
    SEEN_ROLLBACK_IN_BARRIER,
    SEEN_SLOW_FIRST_ATTEMPT,
    SEEN_FIRST_ATTEMPT_TIMEOUT,
    SEEN_DEADLINE_AFTER_FAILURE,
    SEEN_LONG_RENEWED_TTL,
    SEEN_LONG_TIMED_TTL,
    SEEN_LATE_GRANT,
    SEEN_DEL_IN_LONG_QUEUE,
    SEEN_LIMIT,
    SEEN_LIMIT_IN_STALL,
    SEEN_WATCHDOG_TO_LIMIT,
    SEEN_HAND_OFF_WITH_LIMIT,
    SEEN_RESCUE,
    SEEN_RESCUE_RETRY,
    SEEN_RESCUE_IN_SERIES,
    SEEN_MOVE_WHILE_RUNNING,
    SEEN_MOVE_UNDONE,
    SEEN_MOVE_IN_STALL,
    SEEN_OUTDATED_LOOKUP,
    SEEN_RESCUE_TO_LIMIT,
    SEEN_RESCUE_AFTER_LOSS,
    SEEN_THREE_RENEWERS,
    SEEN_PROMOTION,
    SEEN_EMPTY_RESTART,
    SEEN_STALE_RESTART,
    SEEN_FLUSH,
    SEEN_RETURNED,
    SEEN_SAME_ID,
    SEEN_BACKUP_COUNTS,
    SEEN_REINSTATED,
    SEEN_COUNTED_TWICE,
    SEEN_TERM_KEPT,
    SEEN_OTHER_TERM,
    SEEN_KEY_MISSING,
    SEEN_KEY_SHORTER,
    SEEN_SECOND_GRANT,
    SEEN_SECOND_PUSH,
    SEEN_OLD_GRANT,
    SEEN_OLD_GRANT_TO_WATCHDOG,
    SEEN_OLD_GRANT_TO_RESCUE,
    SEEN_OLD_QUORUM,
    SEEN_REDIRECTED_GRANT,
    SEEN_SHORT_WAIT,
    SEEN_NO_TERM,
    SEEN_GRACE,
    SEEN_TERM_NO_SCRIPT,
    SEEN_UNCONFIRMED,
    SEEN_LONG_WAIT,
    SEEN_SURVIVOR,
    SEEN_LATER_HOLD,
    SEEN_KINDS
};

/* This and the later situations count only in failover schedules inside the guarantee. */
#define SEEN_FIRST_FAILOVER SEEN_PROMOTION

const char *coverage_name(enum seen seen);

/* Records that the primary has changed or lost data for this cause. */
void coverage_new_primary(struct sim *sim, enum seen cause);

/* Records that the host has connected to the primary that it follows. */
void coverage_attached(struct sim *sim, struct host *host);

/* Records that the node is about to execute TERM. */
void coverage_term(struct sim *sim, const struct node *node);

/* Records that the host has executed a command. */
void coverage_executed(struct sim *sim, const struct host *host, const struct conn *conn,
                       const struct message *message, const struct server_answer *answer);

/* Implements the hook `given` of struct server_hooks in failover schedules. */
void coverage_key_given(void *ctx, int key, uint32_t token, bool by_queue);

#endif
