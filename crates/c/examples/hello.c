/* Publishes a line in the channel "chat", and prints the messages of others until one says "bye".
 *
 *     cc hello.c -o hello $(pkg-config --cflags --libs peerchannel libcjson)
 *     PEERCHANNEL_PASSWORD=... ./hello MESH TEXT [RESOLVER]
 */
#include <cJSON.h>
#include <inttypes.h>
#include <peerchannel.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int64_t node;

/* The last reply: JSON text, a NUL, and the payload. */
static char *reply;
static size_t capacity;
static pc_lengths lengths;

static void leave(void) {
    if (pc_close(node) == PC_INTERNAL) abort();
    free(reply);
}

static void fail(const char *why) {
    fprintf(stderr, "hello: %s\n", why);
    exit(1);
}

/* Runs a command with a text as its payload, reads its reply, and returns the call. */
static int64_t run(const char *command, const char *text) {
    int64_t call = pc_call(node, command, text, strlen(text));
    if (call < 0) fail(pc_status_text(call));
    int64_t status = pc_wait(node, call, PC_FOREVER, reply, capacity, &lengths);
    if (status == PC_BUFFER_TOO_SMALL) {
        capacity = lengths.json + 1 + lengths.payload;
        reply = realloc(reply, capacity);
        status = pc_wait(node, call, 0, reply, capacity, &lengths);
    }
    if (status != PC_OK) fail(status == PC_FAILED ? reply : pc_status_text(status));
    return call;
}

/* Runs a command whose argument is the object of an earlier call. */
static void run_on(const char *name, int64_t object) {
    char command[64];
    snprintf(command, sizeof command, "{\"%s\":%" PRId64 "}", name, object);
    pc_release(node, run(command, ""));
}

/* A JSON library escapes the user's texts. */
static void join(const char *mesh, const char *password, const char *resolver) {
    cJSON *command = cJSON_CreateObject();
    cJSON *options = cJSON_AddObjectToObject(command, "join");
    cJSON_AddStringToObject(options, "mesh", mesh);
    cJSON_AddStringToObject(options, "password", password);
    cJSON_AddItemToObject(options, "resolvers", cJSON_CreateStringArray(&resolver, 1));
    char *text = cJSON_PrintUnformatted(command);
    pc_release(node, run(text, ""));
    cJSON_free(text);
    cJSON_Delete(command);
}

/* Prints a line, without the control characters that another member may have sent. */
static void print_line(const char *text, size_t length) {
    for (size_t i = 0; i < length; i++) putchar((unsigned char)text[i] < ' ' ? '?' : text[i]);
    putchar('\n');
}

/* Prints the batch in the last reply. Returns whether it had the message "bye". */
static bool print_batch(void) {
    enum { KEY_LENGTH = 6, PAYLOAD_LENGTH = 7 };
    bool has_bye = false;
    const char *bytes = reply + lengths.json + 1;
    cJSON *batch = cJSON_Parse(reply);
    cJSON *entry;
    cJSON_ArrayForEach(entry, batch) {
        cJSON *head = cJSON_GetObjectItem(entry, "message");
        cJSON *report = cJSON_GetObjectItem(entry, "report");
        if (head) {
            bytes += cJSON_GetArrayItem(head, KEY_LENGTH)->valueint;
            size_t length = cJSON_GetArrayItem(head, PAYLOAD_LENGTH)->valueint;
            print_line(bytes, length);
            has_bye |= length == 3 && memcmp(bytes, "bye", 3) == 0;
            bytes += length;
        } else if (report) {
            fprintf(stderr, "%s\n", cJSON_GetObjectItem(report, "description")->valuestring);
        }
    }
    cJSON_Delete(batch);
    fflush(stdout);
    return has_bye;
}

int main(int argc, char **argv) {
    const char *password = getenv("PEERCHANNEL_PASSWORD");
    if (argc < 3 || !password) fail("usage: PEERCHANNEL_PASSWORD=... hello MESH TEXT [RESOLVER]");
    node = pc_open();
    if (node < 0) fail(pc_status_text(node));
    atexit(leave);
    join(argv[1], password, argc > 3 ? argv[3] : "lan");

    int64_t subscription = run("{\"subscribe\":{\"channels\":\"chat\"}}", "");
    int64_t receipt = run("{\"publish\":{\"channel\":\"chat\"}}", argv[2]);
    run_on("committed", receipt); /* waits until another member has the message */
    pc_release(node, receipt);

    do {
        run_on("readMessages", subscription);
    } while (!print_batch());
    return 0;
}
