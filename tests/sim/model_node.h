/* model_node.h - compares the model of replication (node.c) with two real servers. */
#ifndef SIM_MODEL_NODE_H
#define SIM_MODEL_NODE_H

#include <hiredis/hiredis.h>
#include <sys/types.h>

#include "resp/format.h"
#include "server.h"

/* This is a private server, which the comparison reconfigures, flushes and suspends. */
struct real_server {
    const char *host;
    int port;
    pid_t pid;
};

/* Takes two empty primaries through a failover and back. Ends the program with status 1 at a difference. */
void model_compare_nodes(const struct real_server servers[2], struct resp_buffer *buffer);

/* Compares the cases that take seconds: a replica that stops responding, and a backlog that expires. */
void model_compare_timeouts(const struct real_server servers[2], struct resp_buffer *buffer);

/* These are in model_main.c. They end the program with status 2 if the server fails. */
redisContext *model_connect(const char *host, int port);
redisReply *model_reply(redisContext *connection);
struct server_answer model_answer(enum arl_verb verb, const redisReply *reply);

#endif
