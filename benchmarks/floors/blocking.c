/* Acquire and release with blocking hiredis, which no event loop can beat: one key, or DEPTH keys at a time.
 *
 * blocking PORT KEY TOKEN CHANNEL TTL_MS SCRIPT PAIRS DEPTH
 * sends `SET KEY TOKEN NX PX TTL_MS`, awaits OK, sends `EVALSHA .. 2 KEY KEY:arl-queue LEAVE TOKEN CHANNEL TTL_MS` for
 * SCRIPT, awaits 1; PAIRS times, after a tenth of that as warm-up. With DEPTH > 1 that many pairs, on KEY0, KEY1
 * and so on, share each write and each wait. Prints two numbers: ns of wall and of CPU time for all PAIRS. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <hiredis/hiredis.h>

static long long now(clockid_t clock)
{
    struct timespec at;

    clock_gettime(clock, &at);
    return at.tv_sec * 1000000000LL + at.tv_nsec;
}

/* Read the reply to the command `words`, and exit unless it is the expected status or number. */
static void check(redisContext *server, const char **words, long long number)
{
    void *got = NULL;
    redisReply *reply;

    redisGetReply(server, &got);
    reply = got;
    if (!reply || reply->type == REDIS_REPLY_ERROR || reply->type == REDIS_REPLY_NIL ||
        (reply->type == REDIS_REPLY_INTEGER && reply->integer != number)) {
        fprintf(stderr, "blocking: %s: %s\n", words[0], reply && reply->str ? reply->str : server->errstr);
        exit(1);
    }
    freeReplyObject(reply);
}

struct name {
    char key[256], queue[256];
};

/* Send the same command for each key, in one write. `place` is the index of the key among the arguments. */
static void call(redisContext *server, int count, const char **words, int place, const struct name *names,
                 long depth, long long number)
{
    for (long i = 0; i < depth; i++) {
        words[place] = names[i].key;
        if (place > 1) /* the script's second key is the queue */
            words[place + 1] = names[i].queue;
        redisAppendCommandArgv(server, count, words, NULL);
    }
    for (long i = 0; i < depth; i++)
        check(server, words, number);
}

/* Returns `count` names. If there are several, each ends in its number. */
static struct name *make_names(const char *key, long count)
{
    struct name *names = calloc((size_t)count, sizeof(*names));
    const int room_for_key = (int)(sizeof(names->queue) - sizeof(":arl-queue"));

    for (long i = 0; names && i < count; i++) {
        snprintf(names[i].key, sizeof(names[i].key), count == 1 ? "%s" : "%s%ld", key, i);
        snprintf(names[i].queue, sizeof(names[i].queue), "%.*s:arl-queue", room_for_key, names[i].key);
    }
    return names;
}

int main(int argc, char **argv)
{
    if (argc != 9)
        return 2;

    redisContext *server = redisConnect("127.0.0.1", atoi(argv[1]));
    if (!server || server->err)
        return 1;

    redisReply *loaded = redisCommand(server, "SCRIPT LOAD %s", argv[6]);
    if (!loaded || loaded->type != REDIS_REPLY_STRING)
        return 1;

    const char *take[] = {"SET", NULL, argv[3], "NX", "PX", argv[5]};
    const char *give[] = {"EVALSHA", loaded->str, "2", NULL, NULL, "LEAVE", argv[3], argv[4], argv[5]};
    long depth = atol(argv[8]), turns = atol(argv[7]) / depth;
    struct name *names = make_names(argv[2], depth);
    long long wall = 0, cpu = 0;

    if (!names)
        return 1;
    for (long i = -turns / 10; i < turns; i++) {
        if (i == 0) {
            wall = now(CLOCK_MONOTONIC);
            cpu = now(CLOCK_PROCESS_CPUTIME_ID);
        }
        call(server, 6, take, 1, names, depth, 0);
        call(server, 9, give, 3, names, depth, 1);
    }
    cpu = now(CLOCK_PROCESS_CPUTIME_ID) - cpu;
    wall = now(CLOCK_MONOTONIC) - wall;
    printf("%lld %lld\n", wall, cpu);

    free(names);
    freeReplyObject(loaded);
    redisFree(server);
    return 0;
}
