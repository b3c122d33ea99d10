/* The time limit of a renewed lock (arl_end_at). */
#include <string.h>

#include "world.h"

static struct world world;
static struct arl_acquire_options want;

/* Opens the world, in which A holds a lease of 10 s with a time limit. */
static struct arl_handle *hold(int at_most_ms)
{
    want = world_want();
    world_open(&world, LISTENER);
    struct arl_handle *a = world_hold(&world, &want, "A");
    arl_end_at(a, world.now + at_most_ms * ARL_MS);
    return a;
}

static arl_ns elapsed_ms(void)
{
    return (world.now - ARL_SECOND) / ARL_MS;
}

/* Confirms each RENEW until `until_ms` of the trace. */
static void serve(int until_ms)
{
    uint32_t request;
    while (elapsed_ms() < until_ms) {
        if (arl_awaited(world.engine, 0, &request) == ARL_RENEW)
            world_answer(&world, 1);
        world_run(&world, 1);
    }
}

static void assert_traced(const char *text)
{
    world_drain(&world);
    if (strstr(world.trace, text) == NULL)
        fail_msg("\"%s\" is not in: %s", text, world.trace);
}

static void the_lock_is_lost_and_released_at_its_limit(void **state)
{
    (void)state;
    struct arl_handle *a = hold(25000);
    serve(24999);
    assert_int_equal(arl_remaining(world.engine, a, world.now), ARL_MS);
    serve(25010);
    assert_traced("25002 A lost limit; 25002 LEAVE t1");
    world_close(&world);
}

static void an_extension_ends_with_the_limit(void **state)
{
    (void)state;
    struct arl_handle *a = hold(25000);
    arl_extend(world.engine, a, 100 * ARL_SECOND, world.now);
    world_answer(&world, 1);
    world_expect(&world, "0 RENEW t1 25504 whole; 0 A extended done");
    assert_int_equal(arl_remaining(world.engine, a, world.now), 25 * ARL_SECOND);
    world_close(&world);
}

/* The process is suspended for 30 s right after its acquire. */
static void expect_after_suspension(int at_most_ms, const char *loss)
{
    struct arl_handle *a = hold(at_most_ms);
    world.now += 30 * ARL_SECOND;
    assert_int_equal(arl_remaining(world.engine, a, world.now), 0);
    assert_traced(loss);
    world_close(&world);
}

static void a_suspended_holder_learns_of_the_limit_only_if_that_ended_its_last_lease(void **state)
{
    (void)state;
    expect_after_suspension(10000, "A lost limit");
    expect_after_suspension(25000, "A lost expired");
}

static void a_successor_does_not_inherit_the_limit(void **state)
{
    (void)state;
    struct arl_handle *a = hold(10000);
    struct arl_handle *b = world_acquire(&world, &want, "B");
    arl_release(world.engine, a, world.now);
    assert_true(arl_confirm(world.engine, b, world.now));
    serve(20000);
    assert_string_equal(arl_key_holder(world.engine, "k", 1), "B");
    world_close(&world);
}

static void the_end_of_a_lease_is_not_handed_off(void **state)
{
    (void)state;
    want = world_want();
    want.ttl = 50 * ARL_MS; /* so that the process's time slice is not over before the limit */
    world_open(&world, LISTENER);
    struct arl_handle *a = world_hold(&world, &want, "A");
    arl_end_at(a, world.now + want.ttl);
    serve(45);
    struct arl_handle *b = world_acquire(&world, &want, "B");
    arl_release(world.engine, a, world.now);
    assert_int_equal(arl_state(b), ARL_WAITING);
    world_close(&world);
}

/* The reply to the previous holder's renewal must not postpone the successor's by a third of its longer TTL. */
static void a_successor_with_a_longer_ttl_is_renewed_in_time(void **state)
{
    (void)state;
    want = world_want();
    want.ttl = ARL_SECOND;
    world_open(&world, LISTENER);
    struct arl_handle *a = world_hold(&world, &want, "A");
    want.ttl = 10 * ARL_SECOND;
    struct arl_handle *b = world_acquire(&world, &want, "B");
    arl_extend(world.engine, a, ARL_SECOND, world.now);
    world_drain(&world);
    arl_release(world.engine, a, world.now);
    assert_true(arl_confirm(world.engine, b, world.now));
    serve(5000);
    assert_int_equal(arl_state(b), ARL_HELD);
    world_close(&world);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_lock_is_lost_and_released_at_its_limit),
        cmocka_unit_test(an_extension_ends_with_the_limit),
        cmocka_unit_test(a_suspended_holder_learns_of_the_limit_only_if_that_ended_its_last_lease),
        cmocka_unit_test(a_successor_does_not_inherit_the_limit),
        cmocka_unit_test(the_end_of_a_lease_is_not_handed_off),
        cmocka_unit_test(a_successor_with_a_longer_ttl_is_renewed_in_time),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
