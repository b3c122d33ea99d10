/* scripts.h - what each verb is on the wire: its script, its words, its answers. */
#ifndef RESP_SCRIPTS_H
#define RESP_SCRIPTS_H

#include "core/arl.h"

#define RESP_SHA1_LENGTH 40             /* hexadecimal digits of a digest */
#define RESP_LEGACY_TERM_KEY "arl-term" /* TERM runs resp_legacy_term on this key */

struct resp_script {
    const char *text; /* what EVAL sends */
    const char *sha1; /* its SHA1 in lower-case hexadecimal: what EVALSHA sends */
};

/* What differs from command to command. In `words` of struct resp_verb one byte stands for each. */
enum resp_word {
    WORD_SCRIPT = 1,
    WORD_KEY,
    WORD_QUEUE,
    WORD_VALUE,
    WORD_LISTENER,
    WORD_REPLICAS,
    WORD_TERM_KEY,
    WORD_TTL
};

struct resp_verb {
    const struct resp_script *script; /* NULL: a plain command */
    const char *words;                /* the command as it is sent, but for the above; it begins with "*N" */
    int64_t low, high;                /* of an integer reply, both included */
    int64_t other_type;               /* the answer where K is no string, or RESP_NO_ANSWER */
};

#define RESP_NO_ANSWER INT64_MIN /* it is asked again: the script ended before it came to the queue */

extern const struct resp_verb resp_verbs[ARL_VERBS];
extern const struct resp_script resp_replicated_check, resp_legacy_term;

/* The script that a command runs, or NULL. */
static inline const struct resp_script *resp_script_of(const struct arl_command *command)
{
    if (command->verb == ARL_CHECK && command->replicas > 0)
        return &resp_replicated_check;
    return resp_verbs[command->verb].script;
}

#endif
