#include "timers.h"

#include "mem.h"

#define MIN_CAPACITY 4u
#define MAX_IDLE_CAPACITY 64u /* the largest heap that is kept without reservations */

int arl_timers_reserve(struct arl_timers *timers, const struct arl_settings *settings)
{
    if (timers->reserved == timers->capacity) {
        uint32_t capacity = timers->capacity < MIN_CAPACITY ? MIN_CAPACITY : timers->capacity * 2;
        bool overflows = capacity <= timers->capacity;
        struct arl_timer **heap = overflows ? NULL : arl_mem_new(settings, capacity * sizeof(*heap));
        if (heap == NULL)
            return ARL_ENOMEM;
        if (timers->count > 0)
            memcpy(heap, timers->heap, timers->count * sizeof(*heap));
        arl_mem_free(settings, timers->heap);
        timers->heap = heap;
        timers->capacity = capacity;
    }
    timers->reserved++;
    return 0;
}

void arl_timers_unreserve(struct arl_timers *timers, const struct arl_settings *settings)
{
    timers->reserved--;
    if (timers->reserved == 0 && timers->capacity > MAX_IDLE_CAPACITY)
        arl_timers_free(timers, settings);
}

void arl_timers_free(struct arl_timers *timers, const struct arl_settings *settings)
{
    arl_mem_free(settings, timers->heap);
    *timers = (struct arl_timers){0};
}

static void place(struct arl_timers *timers, uint32_t index, struct arl_timer *timer)
{
    timers->heap[index] = timer;
    timer->place = index + 1;
}

static uint32_t sift_up(struct arl_timers *timers, uint32_t index)
{
    struct arl_timer *timer = timers->heap[index];
    while (index > 0) {
        uint32_t parent = (index - 1) / 2;
        if (timers->heap[parent]->at <= timer->at)
            break;
        place(timers, index, timers->heap[parent]);
        index = parent;
    }
    place(timers, index, timer);
    return index;
}

static void sift_down(struct arl_timers *timers, uint32_t index)
{
    struct arl_timer *timer = timers->heap[index];
    for (;;) {
        uint32_t child = 2 * index + 1;
        if (child >= timers->count)
            break;
        if (child + 1 < timers->count && timers->heap[child + 1]->at < timers->heap[child]->at)
            child++;
        if (timer->at <= timers->heap[child]->at)
            break;
        place(timers, index, timers->heap[child]);
        index = child;
    }
    place(timers, index, timer);
}

void arl_timers_set(struct arl_timers *timers, struct arl_timer *timer, arl_ns at)
{
    if (at == ARL_NEVER) {
        arl_timers_unset(timers, timer);
        return;
    }
    if (arl_timer_is_set(timer) && timer->at == at)
        return;
    timer->at = at;
    if (!arl_timer_is_set(timer))
        place(timers, timers->count++, timer);
    sift_down(timers, sift_up(timers, timer->place - 1));
}

void arl_timers_unset(struct arl_timers *timers, struct arl_timer *timer)
{
    if (!arl_timer_is_set(timer))
        return;
    uint32_t index = timer->place - 1;
    timer->place = 0;
    struct arl_timer *last = timers->heap[--timers->count];
    if (last != timer) {
        place(timers, index, last);
        sift_down(timers, sift_up(timers, index));
    }
}

struct arl_timer *arl_timers_first(const struct arl_timers *timers)
{
    return timers->count > 0 ? timers->heap[0] : NULL;
}
