/* Checks that a node survives a fork, and works in an exit handler: process MESH PASSWORD RESOLVER TEXT.
 * The arguments must need no escaping in JSON. */
#define _POSIX_C_SOURCE 200809L
#include <inttypes.h>
#include <peerchannel.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#ifndef _WIN32
#include <sys/wait.h>
#include <unistd.h>
#endif

static int64_t node;
static const char *text;
static bool is_child;

static void require(bool holds, const char *what) {
    if (!holds) {
        fprintf(stderr, "process: %s\n", what);
        _Exit(1);
    }
}

static int64_t run(const char *command, const char *payload) {
    char reply[4096] = "";
    pc_lengths lengths;
    int64_t call = pc_call(node, command, payload, strlen(payload));
    require(call > 0, pc_status_text(call));
    require(pc_wait(node, call, PC_FOREVER, reply, sizeof reply, &lengths) == PC_OK, reply);
    return call;
}

static void publish_and_close(void) {
    if (is_child) {
        require(pc_close(node) == PC_STALE_HANDLE, "a child closed its parent's node");
        return;
    }
    char command[64];
    int64_t receipt = run("{\"publish\":{\"channel\":\"chat\"}}", text);
    snprintf(command, sizeof command, "{\"committed\":%" PRId64 "}", receipt);
    run(command, "");
    require(pc_release(node, receipt) == PC_OK, "the receipt was not released");
    require(pc_close(node) == PC_OK, "the node was not closed");
}

int main(int argc, char **argv) {
    require(argc == 5, "usage: process MESH PASSWORD RESOLVER TEXT");
    text = argv[4];
    char join[512];
    snprintf(join, sizeof join,
             "{\"join\":{\"mesh\":\"%s\",\"password\":\"%s\",\"resolvers\":[\"%s\"],"
             "\"native\":{\"listen\":\"127.0.0.1:0\"}}}",
             argv[1], argv[2], argv[3]);
    node = pc_open();
    run(join, "");
    run("\"waitMembers\"", "");
    atexit(publish_and_close);
#ifndef _WIN32
    pid_t child = fork();
    is_child = child == 0;
    int status = 0;
    require(is_child || (waitpid(child, &status, 0) == child && status == 0), "the child failed");
#endif
    return 0;
}
