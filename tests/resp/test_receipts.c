/* Receipts (rule 12): which commands have one, and which streams of replies pass. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "resp/parse.h"
#include "heap.h"

#define NUMBER 0xA1
#define RECEIPT "$17\r\n#00000000000000a1\r\n"
#define OTHER_RECEIPT "$17\r\n#00000000000000a2\r\n"
#define PING "*2\r\n$4\r\nPING\r\n" RECEIPT
#define PUSH ">3\r\n$7\r\nmessage\r\n$5\r\narl:1\r\n$3\r\n- k\r\n"
#define DENIAL "-NOPERM this user has no permissions to run the 'ping' command\r\n"

static const struct resp_memory memory = {take, give, NULL};
static const uint8_t token[ARL_TOKEN_SIZE];
static struct resp_reply reply;

static struct resp_reader *reader_with(const char *text)
{
    struct resp_reader *reader = resp_reader_new(&memory);
    assert_int_equal(resp_feed(reader, text, strlen(text)), 0);
    return reader;
}

static void all_that_can_grant_has_a_receipt(void **state)
{
    (void)state;
    for (int verb = 0; verb <= ARL_VERBS; verb++) {
        const bool has_none =
            verb == ARL_RELEASE || verb == ARL_LEAVE || verb == ARL_WAIT || verb == ARL_VERBS;
        assert_int_equal(resp_receipt(101, (enum arl_verb)verb, 7), has_none ? 0 : 108);
        assert_int_equal(resp_receipt(0, (enum arl_verb)verb, 7), 0);
    }
}

static void the_ping_comes_directly_before_its_command(void **state)
{
    (void)state;
    const struct arl_command command = {.verb = ARL_TRY, .key = "k", .key_length = 1, .token = token};
    struct resp_buffer plain = {.memory = &memory}, checked = plain;
    assert_int_equal(resp_format(&plain, &command), 0);
    assert_int_equal(resp_format_checked(&checked, &command, 0), 0);
    assert_int_equal(resp_format_checked(&checked, &command, NUMBER), 0);
    assert_int_equal(checked.length, 2 * plain.length + strlen(PING));
    assert_memory_equal(checked.data, plain.data, plain.length);
    assert_memory_equal(checked.data + plain.length, PING, strlen(PING));
    assert_memory_equal(checked.data + plain.length + strlen(PING), plain.data, plain.length);
    resp_buffer_free(&plain);
    resp_buffer_free(&checked);
}

static void a_command_that_fails_leaves_no_ping(void **state)
{
    (void)state;
    static const char key[RESP_KEY_MAX + 1];
    struct arl_command command = {.verb = ARL_TRY, .key = key, .key_length = RESP_KEY_MAX, .token = token};
    struct resp_buffer buffer = {.memory = &memory};
    for (long allocations = 0; allocations < 2; allocations++) { /* the PING's fails, then the command's */
        fail_after = allocations;
        assert_int_equal(resp_format_checked(&buffer, &command, NUMBER), ARL_ENOMEM);
        assert_int_equal(buffer.length, 0);
    }
    fail_after = -1;
    command.key_length++;
    assert_int_equal(resp_format_checked(&buffer, &command, NUMBER), RESP_ETOOLONG);
    assert_int_equal(buffer.length, 0);
    resp_buffer_free(&buffer);
}

/* Feeds one byte at a time, and returns the first item that is no push. */
static int first_reply(enum arl_verb verb, uint64_t receipt, const char *text)
{
    struct resp_reader *reader = reader_with("");
    int item = RESP_MORE;
    for (; *text && (item == RESP_MORE || item == RESP_PUSH); text++) {
        assert_int_equal(resp_feed(reader, text, 1), 0);
        item = resp_read_checked(reader, verb, receipt, &reply);
    }
    if (item < 0)
        assert_int_equal(resp_read_checked(reader, verb, receipt, &reply), item);
    resp_reader_del(reader);
    return item;
}

static void a_reply_counts_only_after_its_receipt(void **state)
{
    (void)state;
    static const struct {
        enum arl_verb verb;
        uint64_t receipt;
        const char *text;
        int item;
    } rows[] = {
        {ARL_TRY, NUMBER, RECEIPT "+OK\r\n", RESP_REPLY},
        {ARL_TRY, NUMBER, "+#00000000000000a1\r\n+OK\r\n", RESP_REPLY},
        {ARL_TRY, NUMBER, PUSH RECEIPT PUSH "+OK\r\n", RESP_REPLY},
        {ARL_TRY, NUMBER, "-MISCONF no\r\n+OK\r\n", RESP_REPLY},
        {ARL_TRY, NUMBER, DENIAL "+OK\r\n", RESP_REPLY},
        {ARL_SCRIPT, NUMBER, RECEIPT "*1\r\n" RECEIPT, RESP_REPLY},
        {ARL_TRY, NUMBER, RECEIPT, RESP_MORE},
        {ARL_TRY, NUMBER, "-BUSY no\r\n", RESP_MORE},
        {ARL_TRY, NUMBER, "+OK\r\n", RESP_ERECEIPT},
        {ARL_TRY, NUMBER, "+PONG\r\n", RESP_ERECEIPT},
        {ARL_TRY, NUMBER, OTHER_RECEIPT "+OK\r\n", RESP_ERECEIPT},
        {ARL_TRY, NUMBER, "$18\r\n#00000000000000a1x\r\n+OK\r\n", RESP_ERECEIPT},
        {ARL_TRY, NUMBER, "*1\r\n" RECEIPT "+OK\r\n", RESP_ERECEIPT},
        {ARL_TRY, NUMBER, RECEIPT OTHER_RECEIPT, RESP_ERECEIPT},
        {ARL_TRY, NUMBER, "-BUSY no\r\n" RECEIPT "+OK\r\n", RESP_ERECEIPT},
        {ARL_RENEW, NUMBER, ":1\r\n", RESP_ERECEIPT},
        {ARL_SCRIPT, NUMBER, "*1\r\n:1\r\n", RESP_ERECEIPT},
        {ARL_RELEASE, 0, RECEIPT, RESP_ERECEIPT},
        {ARL_VERBS, 0, RECEIPT, RESP_ERECEIPT}, /* in reply to AUTH, or to nothing */
    };
    for (size_t i = 0; i < sizeof(rows) / sizeof(*rows); i++) {
        assert_int_equal(first_reply(rows[i].verb, rows[i].receipt, rows[i].text), rows[i].item);
        if (rows[i].item == RESP_REPLY)
            assert_int_equal(reply.outcome, ARL_EXECUTED);
    }
}

static void a_receipt_counts_once(void **state)
{
    (void)state;
    static const char *const streams[] = {RECEIPT "+OK\r\n+OK\r\n", RECEIPT "-BUSY no\r\n+OK\r\n",
                                          "-BUSY no\r\n-BUSY no\r\n+OK\r\n"};
    for (size_t i = 0; i < sizeof(streams) / sizeof(*streams); i++) {
        struct resp_reader *reader = reader_with(streams[i]);
        assert_int_equal(resp_read_checked(reader, ARL_TRY, NUMBER, &reply), RESP_REPLY);
        assert_false(resp_end(reader));
        assert_int_equal(resp_read_checked(reader, ARL_TRY, NUMBER, &reply), RESP_ERECEIPT);
        resp_reader_del(reader);
    }
}

static void the_last_error_is_reported_with_an_unknown_outcome(void **state)
{
    (void)state;
    static const struct {
        const char *text;
        enum arl_outcome outcome; /* ARL_EXECUTED: nothing is reported */
    } rows[] = {
        {"-DENIED protected mode\r\n", ARL_PROXY_OUTAGE},
        {"-MISCONF no\r\n", ARL_PROXY_OUTAGE},
        {"-NOPERM this user is disabled\r\n", ARL_OUTCOME_UNKNOWN},
        {"-ERR stopping\r\n", ARL_OUTCOME_UNKNOWN},
        {DENIAL, ARL_EXECUTED},
        {RECEIPT, ARL_EXECUTED},
        {"", ARL_EXECUTED},
    };
    for (size_t i = 0; i < sizeof(rows) / sizeof(*rows); i++) {
        struct resp_reader *reader = reader_with(rows[i].text);
        assert_int_equal(resp_read_checked(reader, ARL_TRY, NUMBER, &reply), RESP_MORE);
        assert_int_equal(resp_end(reader), rows[i].outcome != ARL_EXECUTED);
        if (rows[i].outcome != ARL_EXECUTED) {
            assert_int_equal(resp_read_checked(reader, ARL_TRY, NUMBER, &reply), RESP_REPLY);
            assert_int_equal(reply.outcome, rows[i].outcome);
            assert_int_equal(reply.error_length, strlen(rows[i].text) - strlen("-\r\n"));
            assert_memory_equal(reply.error, rows[i].text + 1, reply.error_length);
        }
        assert_int_equal(resp_read_checked(reader, ARL_TRY, NUMBER + 1, &reply), RESP_MORE);
        resp_reader_del(reader);
    }
}

static void whole_receipts_are_plain(void **state)
{
    (void)state;
    static const char stream[] = RECEIPT "+OK\r\n" RECEIPT "-BUSY no\r\n";
    const size_t receipt = strlen(RECEIPT), pair = strlen(RECEIPT "+OK\r\n");
    struct resp_reader *reader = reader_with("");
    for (size_t length = 1; length <= strlen(stream); length++)
        assert_int_equal(resp_is_plain(reader, stream, length),
                         length == receipt || length == pair || length == pair + receipt);
    resp_reader_del(reader);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(all_that_can_grant_has_a_receipt),
        cmocka_unit_test(the_ping_comes_directly_before_its_command),
        cmocka_unit_test(a_command_that_fails_leaves_no_ping),
        cmocka_unit_test(a_reply_counts_only_after_its_receipt),
        cmocka_unit_test(a_receipt_counts_once),
        cmocka_unit_test(the_last_error_is_reported_with_an_unknown_outcome),
        cmocka_unit_test(whole_receipts_are_plain),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
