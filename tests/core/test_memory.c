/* Memory and randomness run out at any moment: nothing is lost or leaked, and pending releases are still sent. */
#include "world.h"

#include <stdlib.h>

static struct world world;

/* Runs failed and successful acquires with two waiters, disconnects and releases. Only the first `allocations`
 * allocations succeed. */
static void play(long allocations, uint64_t listener)
{
    const struct arl_acquire_options want = world_want();
    struct arl_handle *handles[2] = {NULL, NULL};
    world_open(&world, listener);
    world.fail_after = allocations;
    for (int i = 0; i < 40; i++) {
        struct arl_handle **handle = &handles[i % 2];
        uint32_t request;
        if (*handle == NULL && arl_acquire(world.engine, &want, "A", world.now, handle) != 0)
            *handle = NULL;
        world_drain(&world);
        if (arl_awaited(world.engine, 0, &request) != ARL_VERBS)
            world_answer(&world, i % 3 == 0 ? 0 : 1);
        world_run(&world, 50);
        world.length = 0;
        if (i % 10 == 9) {
            arl_disconnected(world.engine, world.now);
            arl_connected(world.engine, listener, world.now);
        }
        if (*handle != NULL && i % 4 == 3) {
            (void)arl_release(world.engine, *handle, world.now);
            arl_drop(world.engine, *handle, world.now);
            *handle = NULL;
        }
    }
    for (int i = 0; i < 2; i++) {
        if (handles[i] != NULL)
            arl_drop(world.engine, handles[i], world.now);
    }
    world_close(&world);
}

static void each_allocation_fails(void **state)
{
    (void)state;
    for (long allocations = 0; allocations < 100; allocations++) {
        play(allocations, POLLING);
        play(allocations, LISTENER);
    }
}

static void a_waiter_fails_without_randomness_or_memory(void **state)
{
    (void)state;
    const struct arl_acquire_options want = world_want();
    world_open(&world, POLLING);
    world.no_entropy = true;
    (void)world_acquire(&world, &want, "A");
    world_expect(&world, "0 A no memory");
    world.no_entropy = false;
    world.fail_after = 3; /* handle, wait queue, table or timers */
    struct arl_handle *handle = NULL;
    while (arl_acquire(world.engine, &want, "B", world.now, &handle) != 0)
        world.fail_after = 4;
    world_drain(&world);
    arl_drop(world.engine, handle, world.now);
    world_close(&world);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_allocation_fails),
        cmocka_unit_test(a_waiter_fails_without_randomness_or_memory),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
