/* Makes the calls that stdin asks for, on behalf of xtask/src/compat/c/driver.rs.
 *
 *   Request                                        Answer
 *   open                                           the node's handle
 *   call NODE, then a command and a payload        the call's handle
 *   wait NODE CALL                                 the status, then the reply's JSON and its payload
 *
 * Each part is one line.
 */
#include <inttypes.h>
#include <peerchannel.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A call that takes longer is hung. The slowest take about a second. */
enum { TIMEOUT_MS = 60000 };

/* Room for any line of a transcript, and any reply to one. */
enum { TEXT_MAX = 65536 };

/* Reads a line without its newline, or exits at the end of the input. */
static void read_line(char line[TEXT_MAX]) {
    if (!fgets(line, TEXT_MAX, stdin)) exit(EXIT_SUCCESS);
    line[strcspn(line, "\n")] = '\0';
}

static void start_call(int64_t node) {
    char command[TEXT_MAX], payload[TEXT_MAX];
    read_line(command);
    read_line(payload);
    printf("%" PRId64 "\n", pc_call(node, command, payload, strlen(payload)));
}

static void print_reply(int64_t node, int64_t call) {
    char reply[TEXT_MAX];
    pc_lengths lengths;
    int64_t status = pc_wait(node, call, TIMEOUT_MS, reply, sizeof reply, &lengths);
    if (status == PC_OK || status == PC_FAILED) {
        printf("%" PRId64 "\n%s\n%.*s\n", status, reply, (int)lengths.payload, reply + lengths.json + 1);
    } else {
        printf("%" PRId64 "\n%s\n\n", status, pc_status_text(status));
    }
}

int main(void) {
    for (;;) {
        char request[TEXT_MAX];
        int64_t node, call;
        read_line(request);
        if (strcmp(request, "open") == 0) {
            printf("%" PRId64 "\n", pc_open());
        } else if (sscanf(request, "call %" SCNd64, &node) == 1) {
            start_call(node);
        } else if (sscanf(request, "wait %" SCNd64 " %" SCNd64, &node, &call) == 2) {
            print_reply(node, call);
        } else {
            return EXIT_FAILURE;
        }
        fflush(stdout);
    }
}
