/* Peer Channel: serverless messaging between processes.
 *
 * A program opens a node, and makes calls. A call has a command in JSON and a payload, and gets one reply.
 * The page "C" of the manual lists the commands.
 *
 * Handles are positive, and are never reused. Except in pc_set_log, the library keeps none of the caller's
 * pointers, and makes no callbacks. Any thread may call any function, but a child of fork() may not use its
 * parent's nodes.
 */
#ifndef PEERCHANNEL_H
#define PEERCHANNEL_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Functions return a handle or PC_OK, or else one of the negative values. */
enum pc_status {
    PC_OK = 0,
    PC_FAILED = -1,           /* The command failed. Its reply is the error. */
    PC_TIMEOUT = -2,          /* The timeout has passed. The call continues. */
    PC_BUFFER_TOO_SMALL = -3, /* The lengths are set. Call pc_wait again with a larger buffer. */
    PC_STALE_HANDLE = -4,     /* The node is closed, or the call is released or belongs to another node. */
    PC_NULL_POINTER = -5,     /* A required pointer is null. */
    PC_INVALID_UTF8 = -6,     /* The command is not valid UTF-8. */
    PC_INTERNAL = -7,         /* The library failed, and has written the cause to stderr. */
    PC_INVALID_LEVEL = -8     /* The level is not a pc_log_level. */
};

/* A timeout without a limit. With 0, a function does not wait. */
#define PC_FOREVER (-1)

/* The parts of a reply, which needs a buffer of json + 1 + payload bytes. */
typedef struct pc_lengths {
    size_t json; /* without the NUL */
    size_t payload;
} pc_lengths;

/* Creates a node with its own threads, and returns its handle. Its first command is "join". */
int64_t pc_open(void);

/* Starts a call, and returns its handle, which you must release. This function does not wait.
 * The command ends with a NUL. The payload may be null if its length is 0.
 * A publish with "receipt":false that succeeds at once returns PC_OK instead of a handle. */
int64_t pc_call(int64_t node, const char *command, const void *payload, size_t payload_length);

/* Waits for a call, and copies its reply into the buffer: JSON text, a NUL, and the payload.
 * The reply can be read again until the call is released. The buffer may be null if its capacity is 0. */
int64_t pc_wait(int64_t node, int64_t call, int32_t timeout_ms, void *buffer, size_t capacity,
                pc_lengths *lengths);

/* Waits until a call finishes for which pc_wait has returned PC_TIMEOUT, and returns its handle once.
 * With it, one thread can serve many calls. */
int64_t pc_next(int64_t node, int32_t timeout_ms);

/* Cancels a call if it is running, and frees its reply and the object that it created. */
int64_t pc_release(int64_t node, int64_t call);

/* Releases all calls, leaves the mesh within 2 s, and waits until the node's threads have ended.
 * It also waits for the last write to disk, and for up to a minute for a silent name server.
 * Threads that wait for the node get PC_STALE_HANDLE. */
int64_t pc_close(int64_t node);

/* The numbers are those of .NET's LogLevel. */
enum pc_log_level { PC_LOG_TRACE, PC_LOG_DEBUG, PC_LOG_INFO, PC_LOG_WARN, PC_LOG_ERROR };

/* Gets one record of the log. The target names a module, and the message is one line of UTF-8.
 * Both are valid only during the call. */
typedef void (*pc_log_callback)(void *context, int32_t level, const char *target, const char *message);

/* Passes the log of all nodes, from the given level up, to a callback instead of stderr. A null callback undoes that.
 * The callback runs on one thread of its own, and may call the library. If it falls 4096 records behind, further ones
 * are dropped, and it is told how many. This function returns when the former callback has got its last record.
 * Clear the callback before its context ends. What the library logs during exit() goes to stderr. */
int64_t pc_set_log(int32_t level, pc_log_callback callback, void *context);

/* Returns a static text that describes a status. */
const char *pc_status_text(int64_t status);

#ifdef __cplusplus
}
#endif

#endif
