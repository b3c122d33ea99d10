/* timers.c: a heap of deadlines, against a plain array. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "core/backoff.h"
#include "core/timers.h"
#include "heap.h"

#define NODES 200

static const struct arl_settings settings = {.alloc = take, .release = give};

static arl_ns earliest(const struct arl_timer *nodes)
{
    arl_ns at = ARL_NEVER;
    for (int i = 0; i < NODES; i++) {
        if (nodes[i].place != 0)
            at = arl_ns_min(at, nodes[i].at);
    }
    return at;
}

static void the_first_timer_is_always_the_earliest(void **state)
{
    struct arl_timers timers = {0};
    struct arl_timer nodes[NODES] = {0};
    struct arl_random random = {3};
    (void)state;
    for (int i = 0; i < NODES; i++)
        assert_int_equal(arl_timers_reserve(&timers, &settings), 0);
    for (int i = 0; i < 100000; i++) {
        struct arl_timer *node = &nodes[arl_random_between(&random, 0, NODES - 1)];
        switch (arl_random_between(&random, 0, 3)) {
        case 0:
            arl_timers_unset(&timers, node);
            assert_int_equal(node->place, 0);
            break;
        case 1:
            arl_timers_set(&timers, node, ARL_NEVER);
            assert_int_equal(node->place, 0);
            break;
        default:
            arl_timers_set(&timers, node, arl_random_between(&random, 0, 50)); /* many alike */
            break;
        }
        struct arl_timer *first = arl_timers_first(&timers);
        assert_true((first != NULL ? first->at : ARL_NEVER) == earliest(nodes));
        assert_true(first == NULL || first->place == 1);
    }
    for (int i = 0; i < NODES; i++) {
        arl_timers_unset(&timers, &nodes[i]);
        arl_timers_unreserve(&timers, &settings);
    }
    assert_int_equal(timers.count, 0);
    assert_int_equal(blocks, 0); /* the memory is freed with the last reservation */
}

static void timers_expire_in_order(void **state)
{
    struct arl_timers timers = {0};
    struct arl_timer nodes[NODES] = {0};
    struct arl_random random = {5};
    arl_ns last = 0;
    (void)state;
    for (int i = 0; i < NODES; i++) {
        assert_int_equal(arl_timers_reserve(&timers, &settings), 0);
        arl_timers_set(&timers, &nodes[i], arl_random_between(&random, 0, 1000));
    }
    for (int i = 0; i < NODES; i++) {
        struct arl_timer *first = arl_timers_first(&timers);
        assert_true(first->at >= last);
        last = first->at;
        arl_timers_unset(&timers, first);
    }
    assert_null(arl_timers_first(&timers));
    arl_timers_free(&timers, &settings);
    assert_int_equal(blocks, 0);
}

static void a_failed_reservation_changes_nothing(void **state)
{
    struct arl_timers timers = {0};
    struct arl_timer nodes[5] = {0};
    (void)state;
    for (int i = 0; i < 4; i++) {
        assert_int_equal(arl_timers_reserve(&timers, &settings), 0);
        arl_timers_set(&timers, &nodes[i], 10 - i);
    }
    fail_after = 0;
    assert_int_equal(arl_timers_reserve(&timers, &settings), ARL_ENOMEM);
    fail_after = -1;
    assert_int_equal(timers.reserved, 4);
    assert_true(arl_timers_first(&timers)->at == 7);
    assert_int_equal(arl_timers_reserve(&timers, &settings), 0);
    arl_timers_set(&timers, &nodes[4], 1);
    assert_ptr_equal(arl_timers_first(&timers), &nodes[4]);
    arl_timers_free(&timers, &settings);
    assert_int_equal(blocks, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_first_timer_is_always_the_earliest),
        cmocka_unit_test(timers_expire_in_order),
        cmocka_unit_test(a_failed_reservation_changes_nothing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
