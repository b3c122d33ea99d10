/* scripts.h - the wire format of each verb: its script, its arguments and its valid replies. */
#ifndef RESP_SCRIPTS_H
#define RESP_SCRIPTS_H

#include "core/arl.h"

#define RESP_SHA1_LENGTH 40             /* hexadecimal digits in a digest */
#define RESP_LEGACY_TERM_KEY "arl-term" /* TERM runs resp_legacy_term on this key */

struct resp_script {
    const char *text; /* sent by EVAL */
    const char *sha1; /* the text's SHA1 in lower-case hexadecimal, sent by EVALSHA */
};

/* The variable arguments of a command. Each is a one-byte placeholder in resp_verb.template. */
enum resp_argument {
    ARG_SCRIPT = 1,
    ARG_KEY,
    ARG_QUEUE,
    ARG_VALUE,
    ARG_CHANNEL,
    ARG_REPLICAS,
    ARG_TERM_KEY,
    ARG_TTL
};

struct resp_verb {
    const struct resp_script *script; /* NULL: a plain command */
    const char *template;             /* the RESP template with placeholders; begins with "*N" */
    int64_t low, high;                /* inclusive range of a valid integer reply */
    int64_t other_type;               /* the value to report if K is not a string, or RESP_RETRY */
};

#define RESP_RETRY INT64_MIN /* retry the command: the script failed before it reached the queue */

extern const struct resp_verb resp_verbs[ARL_VERBS];
extern const struct resp_script resp_replicated_check, resp_legacy_term;

/* Returns the script that a command runs, or NULL. */
static inline const struct resp_script *resp_script_of(const struct arl_command *command)
{
    if (command->verb == ARL_CHECK && command->replicas > 0)
        return &resp_replicated_check;
    return resp_verbs[command->verb].script;
}

#endif
