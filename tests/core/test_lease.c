/* lease.c and backoff.c: arithmetic at its edges. */
#include "assertions.h"
#include "core/lease.h"

#define HOUR (3600 * ARL_SECOND)

static struct arl_random dice = {1};

static void a_lease_ends_before_its_key_expires(void **state)
{
    (void)state;
    struct arl_lease lease;
    arl_lease_begin(&lease, 1000 * ARL_SECOND, 10 * ARL_SECOND, ARL_NEVER, 1001 * ARL_SECOND);
    assert_int_equal(lease.valid_until, 1010 * ARL_SECOND - 102 * ARL_MS);
    assert_int_equal(lease.expires_by, 1011 * ARL_SECOND);
    arl_lease_confirm(&lease, 1000 * ARL_SECOND, ARL_MS, true, &dice, 1002 * ARL_SECOND); /* never shorter */
    assert_int_equal(lease.valid_until, 1010 * ARL_SECOND - 102 * ARL_MS);
}

static void a_long_lease_is_renewed_within_a_minute(void **state)
{
    (void)state;
    struct arl_lease lease;
    arl_lease_begin(&lease, 0, 24 * HOUR, ARL_NEVER, 0);
    arl_lease_assign(&lease, 24 * HOUR, true, &dice, 0);
    assert_uint_in_range(lease.renew_at, 52800 * ARL_MS, 60 * ARL_SECOND);
    assert_int_equal(arl_lease_reply_timeout(&lease), 60 * ARL_SECOND);
}

/* Returns when a lease that was granted at `now` is renewed or checked. */
static arl_ns planned(arl_ns ttl, bool renewed, struct arl_random *random, arl_ns now)
{
    struct arl_lease lease;
    arl_lease_begin(&lease, now, ttl, ARL_NEVER, now);
    arl_lease_assign(&lease, ttl, renewed, random, now);
    return lease.renew_at;
}

static void renewals_share_their_times(void **state)
{
    (void)state;
    const arl_ns slot = 20 * ARL_MS;
    for (arl_ns now = HOUR; now < HOUR + ARL_SECOND; now += ARL_MS + 1)
        assert_int_equal(planned(3 * ARL_SECOND, true, &dice, now) % slot, 0);
}

static void rounding_never_delays_a_renewal(void **state)
{
    (void)state;
    for (arl_ns ttl = 10 * ARL_MS; ttl < 9 * ARL_SECOND; ttl += ttl / 100) {
        struct arl_random same = dice;
        arl_ns now = HOUR + 7 * ttl;
        arl_ns exact = planned(ttl, false, &same, now); /* a check has the same jitter, and is not rounded */
        assert_uint_in_range(planned(ttl, true, &dice, now), exact - ttl / 150, exact);
        assert_uint_in_range(exact - now, ttl / 3 - ttl / 30, ttl / 3);
    }
}

static void a_ttl_may_be_too_short_for_slots(void **state)
{
    (void)state;
    assert_int_equal(planned(1, true, &dice, HOUR), HOUR);
}

static void a_longer_ttl_is_requested_at_once(void **state)
{
    (void)state;
    struct arl_lease lease;
    arl_lease_begin(&lease, 0, 10 * ARL_SECOND, ARL_NEVER, 0);
    arl_lease_assign(&lease, 60 * ARL_SECOND, true, &dice, ARL_SECOND);
    assert_int_equal(lease.renew_at, ARL_SECOND);
    arl_lease_assign(&lease, 11 * ARL_SECOND, false, &dice,
                     2 * ARL_SECOND); /* a timed lock begins with its full TTL */
    assert_int_equal(arl_lease_renewal_sent(&lease, 0), 11 * ARL_SECOND);
    arl_lease_assign(&lease, 9 * ARL_SECOND, false, &dice, ARL_SECOND / 10);
    assert_int_equal(arl_lease_renewal_sent(&lease, 0), ARL_MS);
}

static void the_watchdog_stops_at_the_stall_limit_and_at_expiry(void **state)
{
    (void)state;
    struct arl_lease lease;
    arl_lease_begin(&lease, 0, 10 * ARL_SECOND, ARL_NEVER, 0);
    arl_lease_assign(&lease, 10 * ARL_SECOND, true, &dice, 0);
    assert_int_equal(arl_lease_overdue_at(&lease, ARL_NEVER, 0), 4898 * ARL_MS);
    assert_int_equal(arl_lease_overdue_at(&lease, 4 * ARL_SECOND, 0),
                     4898 * ARL_MS); /* the loop may run by then */
    assert_int_equal(arl_lease_overdue_at(&lease, 4 * ARL_SECOND, 4898 * ARL_MS), ARL_NEVER);
    assert_int_equal(arl_lease_overdue_at(&lease, 0, 0), ARL_NEVER);
    assert_int_equal(arl_lease_overdue_at(&lease, ARL_NEVER, 10 * ARL_SECOND), ARL_NEVER);
    arl_lease_watchdog_sent(&lease, 5 * ARL_SECOND);
    assert_true(arl_lease_overdue_at(&lease, ARL_NEVER, 5 * ARL_SECOND) > 6 * ARL_SECOND);
    assert_int_equal(arl_lease_max_key_ttl(&lease, 9 * ARL_SECOND), 10 * ARL_SECOND);
}

static void retry_delays_add_up_without_overflow(void **state)
{
    (void)state;
    const arl_ns low = 20 * ARL_MS, high = 100 * ARL_MS;
    assert_int_equal(arl_backoff_schedule(&dice, 0, low, high), 0);
    assert_uint_in_range(arl_backoff_schedule(&dice, 1, low, high), low, high);
    assert_uint_in_range(arl_backoff_schedule(&dice, 10, low, high), 28 * 60 * ARL_MS + 10 * low,
                         28 * 60 * ARL_MS + 10 * high);
    assert_int_equal(arl_backoff_schedule(&dice, 5, 0, 0), 5 * ARL_MS);
    assert_int_equal(arl_backoff_schedule(&dice, INT64_MAX, low, high), ARL_NEVER);
    assert_true(arl_backoff_schedule(&dice, 4, 0, ARL_NEVER) > ARL_NEVER / 2);
}

static void backoff_delays_stay_within_fixed_bounds(void **state)
{
    (void)state;
    for (int failed = 0; failed < 300; failed++) {
        assert_uint_in_range(arl_backoff_poll(&dice, failed), 20 * ARL_MS, ARL_SECOND / 2);
        assert_uint_in_range(arl_backoff_release(&dice, failed), 25 * ARL_MS, 30 * ARL_SECOND);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_lease_ends_before_its_key_expires),
        cmocka_unit_test(a_long_lease_is_renewed_within_a_minute),
        cmocka_unit_test(renewals_share_their_times),
        cmocka_unit_test(rounding_never_delays_a_renewal),
        cmocka_unit_test(a_ttl_may_be_too_short_for_slots),
        cmocka_unit_test(a_longer_ttl_is_requested_at_once),
        cmocka_unit_test(the_watchdog_stops_at_the_stall_limit_and_at_expiry),
        cmocka_unit_test(retry_delays_add_up_without_overflow),
        cmocka_unit_test(backoff_delays_stay_within_fixed_bounds),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
