/* The actor of the table's C column. actors.py describes its arguments and its orders. */
#include <cJSON.h>
#include <inttypes.h>
#include <peerchannel.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int64_t node;

/* The last reply, and its parts. */
static char buffer[1 << 16];
static cJSON *reply;
static const char *payload;
static pc_lengths lengths;

static const char *format(const char *pattern, ...) {
    static char text[8192];
    va_list arguments;
    va_start(arguments, pattern);
    vsnprintf(text, sizeof text, pattern, arguments);
    va_end(arguments);
    return text;
}

static const char *text_of(const cJSON *object, const char *name) {
    const char *text = cJSON_GetStringValue(cJSON_GetObjectItem(object, name));
    return text ? text : "none";
}

static int64_t start(const char *command) { return pc_call(node, command, NULL, 0); }

/* Reads a call's reply. If the call has failed, this prints the answer for that and returns false. */
static bool finish(int64_t call) {
    int64_t status = pc_wait(node, call, PC_FOREVER, buffer, sizeof buffer, &lengths);
    if (status != PC_OK && status != PC_FAILED) abort();
    cJSON_Delete(reply);
    reply = cJSON_Parse(buffer);
    payload = buffer + lengths.json + 1;
    if (status == PC_OK) return true;
    cJSON *lost = cJSON_GetObjectItem(reply, "uncommitted");
    if (lost) printf("lost %d\n", lost->valueint);
    else printf("error %s\n", text_of(reply, "code"));
    return false;
}

static bool run_on(const char *name, int64_t object) {
    return finish(start(format("{\"%s\":%" PRId64 "}", name, object)));
}

static void publish(int count, int size, bool is_keyed) {
    int64_t *calls = calloc(count, sizeof *calls);
    char *text = malloc(size + 1);
    for (int i = 0; i < count; i++) {
        snprintf(text, size + 1, "%-*d", size, i);
        const char *key = is_keyed && i % 2 ? "107" : "";
        calls[i] = pc_call(node, format("{\"publish\":{\"channel\":\"c\",\"key\":[%s]}}", key), text, size);
    }
    puts("started");
    int finished = 0;
    while (finished < count && finish(calls[finished])) finished++;
    if (finished == count) puts("ok");
    free(text);
    free(calls);
}

static void read_history(const char *origin, const char *number, const char *cursor) {
    enum { KEY_LENGTH = 6, PAYLOAD_LENGTH = 7 };
    char where[64] = "\"latest\"", from[4200] = "null";
    if (strcmp(origin, "latest")) snprintf(where, sizeof where, "{\"%.8s\":%.20s}", origin, number);
    if (strcmp(cursor, "-")) snprintf(from, sizeof from, "\"%s\"", cursor);
    int64_t subscription = start(
        format("{\"subscribe\":{\"channels\":\"c\",\"start\":%s,\"from\":%s,\"tracksCursor\":true}}", where, from));
    if (!finish(subscription)) return;
    while (run_on("readMessages", subscription)) {
        cJSON *entry;
        cJSON_ArrayForEach(entry, reply) {
            cJSON *head = cJSON_GetObjectItem(entry, "message");
            if (!head) {
                puts(cJSON_HasObjectItem(entry, "report") ? "a loss" : text_of(entry, "cursor"));
                pc_release(node, subscription);
                return;
            }
            payload += cJSON_GetArrayItem(head, KEY_LENGTH)->valueint;
            int length = cJSON_GetArrayItem(head, PAYLOAD_LENGTH)->valueint;
            printf("%.*s ", length, payload);
            payload += length;
        }
    }
}

static void consume(void) {
    char texts[256] = "ok";
    int64_t worker = start(
        "{\"consume\":{\"group\":\"g\",\"channels\":\"c\",\"untilCaughtUp\":true,\"requireArchive\":true}}");
    if (!finish(worker)) return;
    for (;;) {
        int64_t job = start(format("{\"nextJob\":%" PRId64 "}", worker));
        if (!finish(job)) return;
        if (cJSON_IsNull(reply)) break;
        if (!cJSON_HasObjectItem(reply, "job")) continue;
        size_t used = strlen(texts);
        snprintf(texts + used, sizeof texts - used, " %.*s", (int)lengths.payload, payload);
        if (!finish(start(format("{\"finishJob\":[%" PRId64 ",\"ack\"]}", job)))) return;
    }
    if (run_on("closeWorker", worker)) puts(texts);
}

int main(int argc, char **argv) {
    setvbuf(stdout, NULL, _IOLBF, 0);
    node = pc_open();
    char setting[128] = "";
    if (argc > 4) {
        const char *place = strcmp(argv[3], "standalone") ? "settings" : "native";
        snprintf(setting, sizeof setting, ",\"%s\":{\"%s\":%s}", place, argv[3], argv[4]);
    }
    const char *join = "{\"join\":{\"mesh\":\"table\",\"open\":true,\"resolvers\":[\"%s\"]%s}}";
    if (pc_wait(node, start(format(join, argv[1], setting)), PC_FOREVER, buffer, sizeof buffer, &lengths)) {
        fputs(buffer, stderr);
        return 1;
    }

    char line[8192], order[16], first[64], second[64], third[4096];
    while (fgets(line, sizeof line, stdin) && sscanf(line, "%15s %63s %63s %4095s", order, first, second, third) > 0) {
        if (!strcmp(order, "online")) {
            if (finish(start("\"waitMembers\""))) puts("ok");
        } else if (!strcmp(order, "publish")) {
            publish(atoi(first), atoi(second), !strcmp(third, "keyed"));
        } else if (!strcmp(order, "schedule")) {
            if (finish(pc_call(node, format("{\"publish\":{\"channel\":\"c\",\"due\":%s}}", first), "later", 5))) puts("ok");
        } else if (!strcmp(order, "find")) {
            const char *command = format("{\"findMember\":{\"member\":\"%s\",\"timeout\":%s}}", first, second);
            if (finish(start(command))) puts(text_of(reply, "nodeId"));
        } else if (!strcmp(order, "read")) {
            read_history(first, second, third);
        } else if (!strcmp(order, "consume")) {
            consume();
        } else if (!strcmp(order, "leave")) {
            if (run_on("leave", atoi(argv[2]))) puts("ok");
        } else if (!strcmp(order, "exit")) {
            break;
        }
    }
    return 0;
}
