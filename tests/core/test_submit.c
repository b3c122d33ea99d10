/* submit.c: scripts that the engine sends for its owner. A script's body begins with its owner's name. */
#include "world.h"

#include <string.h>

static struct world world;

static int submit_sized(uint8_t number, const char *owner, size_t length)
{
    static char body[30000];
    body[0] = owner[0];
    int status = arl_submit(world.engine, &(struct arl_script){number, 1, body, length},
                            (void *)(uintptr_t)owner, world.now);
    body[0] = '?'; /* the engine has its own copy */
    return status;
}

static void submit(uint8_t number, const char *owner)
{
    assert_int_equal(submit_sized(number, owner, 1), 0);
}

static bool wants_connection(void)
{
    struct arl_output out;
    assert_int_equal(arl_next(world.engine, false, world.now, &out), ARL_TICK);
    return out.connection;
}

static void each_text_is_sent_once_per_connection(void **state)
{
    (void)state;
    world_open(&world, POLLING);
    submit(0, "a");
    submit(0, "b");
    submit(ARL_SCRIPTS - 1, "c");
    for (int i = 0; i < 3; i++)
        world_answer(&world, 0);
    world_expect(&world,
                 "0 SCRIPT 0 a whole; 0 SCRIPT 0 b; 0 SCRIPT 7 c whole; 0 a done; 0 b done; 0 c done");
    arl_connected(world.engine, POLLING, world.now);
    submit(0, "d");
    world_expect(&world, "0 SCRIPT 0 d whole");
    world_close(&world);
}

static void releases_go_first_and_attempts_keep_their_place(void **state)
{
    (void)state;
    struct arl_acquire_options want = world_want();
    world_open(&world, POLLING);
    struct arl_handle *holder = world_hold(&world, &want, "A");
    submit(0, "a");
    want.key = "l";
    (void)world_acquire(&world, &want, "B");
    submit(0, "b");
    assert_int_equal(arl_release(world.engine, holder, world.now), 0);
    world_expect(&world, "0 RELEASE t1 10000 whole; 0 SCRIPT 0 a whole; 0 TRY t2 10000; 0 SCRIPT 0 b");
    world_close(&world);
}

static void a_large_script_fills_the_window_but_not_for_renewals(void **state)
{
    (void)state;
    const struct arl_acquire_options want = world_want();
    world_open(&world, POLLING);
    (void)world_hold(&world, &want, "A");
    assert_int_equal(submit_sized(0, "a", 30000), 0);
    submit(0, "b");
    world_expect(&world, "0 SCRIPT 0 a whole");
    world.now += 4 * ARL_SECOND;
    arl_tick(world.engine, world.now);
    world_expect(&world, "4000 RENEW t1 10000 whole");
    world_answer(&world, 0);
    world_expect(&world, "4000 a done; 4000 SCRIPT 0 b");
    world_close(&world);
}

static void a_reply_to_a_large_script_lets_only_one_more_follow(void **state)
{
    (void)state;
    world_open(&world, POLLING);
    for (int i = 0; i < 6; i++)
        assert_int_equal(submit_sized(0, "a", 12000), 0);
    world_expect(&world, "0 SCRIPT 0 a whole; 0 SCRIPT 0 a");
    world_run(&world, 120);
    world_answer(&world, 0);
    world_expect(&world, "120 a done; 120 SCRIPT 0 a");
    world_close(&world);
}

static void an_error_ends_the_script(void **state)
{
    (void)state;
    static const struct {
        enum arl_outcome outcome;
        const char *trace;
    } rows[] = {
        {ARL_WRONG_NODE, "0 a moved"},
        {ARL_TRANSIENT_ERROR, "0 a server error"},
        {ARL_PERMANENT_ERROR, "0 a server error"},
        {ARL_OUTCOME_UNKNOWN, "0 a server error"},
        {ARL_STALE_CONNECTION, "0 reset; 0 a server error"},
        {ARL_NO_SCRIPT, "0 a server error"}, /* it had the text */
    };
    for (size_t i = 0; i < sizeof(rows) / sizeof(*rows); i++) {
        world_open(&world, POLLING);
        submit(0, "a");
        world_expect(&world, "0 SCRIPT 0 a whole");
        world_error(&world, rows[i].outcome);
        world_run(&world, 60000);
        world_expect(&world, rows[i].trace);
        assert_false(wants_connection());
        world_close(&world);
    }
}

static void noscript_is_resent_before_unwritten_scripts(void **state)
{
    (void)state;
    world_open(&world, POLLING);
    submit(0, "a");
    world_answer(&world, 0);
    assert_int_equal(submit_sized(0, "b", 30000), 0);
    submit(1, "c");
    world_expect(&world, "0 SCRIPT 0 a whole; 0 a done; 0 SCRIPT 0 b");
    world_error(&world, ARL_NO_SCRIPT);
    world_answer(&world, 0);
    world_expect(&world, "0 SCRIPT 0 b whole; 0 b done; 0 SCRIPT 1 c whole");
    world_close(&world);
}

static void only_unwritten_scripts_get_the_next_connection(void **state)
{
    (void)state;
    world_open(&world, POLLING);
    submit(0, "a");
    world_drain(&world);
    submit(0, "b");
    arl_disconnected(world.engine, world.now);
    submit(0, "c");
    world_expect(&world, "0 SCRIPT 0 a whole; 0 a disconnected");
    assert_true(wants_connection());
    arl_connected(world.engine, POLLING, world.now);
    world_run(&world, 5100);
    arl_disconnected(world.engine, world.now);
    world_expect(&world,
                 "0 SCRIPT 0 b whole; 0 SCRIPT 0 c; 5002 reset; 5100 b reply timeout; 5100 c reply timeout");
    world_close(&world);
}

static void a_failed_connection_attempt_ends_only_earlier_scripts(void **state)
{
    (void)state;
    world_open(&world, POLLING);
    arl_disconnected(world.engine, world.now);
    submit(0, "a");
    const arl_ns dialled_at = world.now;
    world_run(&world, 10);
    submit(0, "b");
    arl_unreachable(world.engine, false, dialled_at, world.now);
    arl_connected(world.engine, POLLING, world.now);
    world_expect(&world, "10 a unreachable; 10 SCRIPT 0 b whole");
    arl_unreachable(world.engine, true, world.now, world.now); /* b may have been executed */
    world_answer(&world, 0);
    world_expect(&world, "10 b done");
    world_close(&world);
}

static void a_closed_engine_sends_scripts(void **state)
{
    (void)state;
    world_open(&world, POLLING);
    submit(0, "a");
    arl_close(world.engine, world.now);
    submit(0, "b");
    world_answer(&world, 0);
    world_expect(&world, "0 SCRIPT 0 a whole; 0 SCRIPT 0 b; 0 a done");
    assert_true(wants_connection());
    world_answer(&world, 0);
    world_expect(&world, "0 b done");
    assert_false(wants_connection());
    world_close(&world);
}

static void a_script_needs_no_barrier_but_waits_for_one(void **state)
{
    (void)state;
    const struct arl_acquire_options want = world_want();
    world_open(&world, POLLING);
    arl_protect(world.engine, 1, 10 * ARL_SECOND);
    submit(0, "a");
    world_answer(&world, 1);
    world_expect(&world, "0 SCRIPT 0 a whole; 0 a done");
    (void)world_acquire(&world, &want, "A");
    world_expect(&world, "0 TRY t1 10000; 0 WAIT 1; 0 TERM 1 whole");
    submit(0, "b");
    world_answer(&world, 1);
    world_answer(&world, 1);
    world_expect(&world, "");
    world_answer(&world, 3600000);
    world_expect(&world, "0 A granted; 0 SCRIPT 0 b");
    world_close(&world);
}

static void memory_is_needed_only_to_submit(void **state)
{
    (void)state;
    world_open(&world, POLLING);
    world.fail_after = 3;
    submit(0, "a");
    submit(0, "b");
    world_drain(&world);
    submit(0, "c");
    assert_int_equal(submit_sized(0, "d", 1), ARL_ENOMEM);
    world_answer(&world, 0); /* its event is never taken */
    assert_int_equal(world.blocks, 4);
    world_close(&world);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_text_is_sent_once_per_connection),
        cmocka_unit_test(releases_go_first_and_attempts_keep_their_place),
        cmocka_unit_test(a_large_script_fills_the_window_but_not_for_renewals),
        cmocka_unit_test(a_reply_to_a_large_script_lets_only_one_more_follow),
        cmocka_unit_test(an_error_ends_the_script),
        cmocka_unit_test(noscript_is_resent_before_unwritten_scripts),
        cmocka_unit_test(only_unwritten_scripts_get_the_next_connection),
        cmocka_unit_test(a_failed_connection_attempt_ends_only_earlier_scripts),
        cmocka_unit_test(a_closed_engine_sends_scripts),
        cmocka_unit_test(a_script_needs_no_barrier_but_waits_for_one),
        cmocka_unit_test(memory_is_needed_only_to_submit),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
