/* Forebay's C API: batched reads and writes through shared memory. Link with -lforebay_bypass.
 *
 * Files are opened, synced and closed with the usual system calls. A request that cannot use the channel is carried out
 * with pread or pwrite, so a program works on any filesystem and needs no second code path.
 *
 * Functions that return int return a negative error number on failure, and leave errno alone.
 * One thread at a time may use a channel. A forked child inherits neither a channel nor its buffers: there
 * forebay_channel_destroy works and every other call fails with -EBADF.
 */
#ifndef FOREBAY_H
#define FOREBAY_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The most requests that can be submitted and not yet returned by forebay_wait. */
#define FOREBAY_QUEUE_DEPTH 256

#define FOREBAY_READ 1u
#define FOREBAY_WRITE 2u

typedef struct forebay_channel forebay_channel;

struct forebay_request {
    uint32_t op;        /* FOREBAY_READ or FOREBAY_WRITE */
    int32_t file;       /* from forebay_register */
    uint64_t offset;    /* in the file; the file position is neither used nor changed */
    void *buffer;       /* anywhere inside a buffer from forebay_buffer_alloc; other memory uses the kernel */
    uint64_t length;    /* in bytes */
    uint64_t user_data; /* returned in the completion */
};

struct forebay_completion {
    uint64_t user_data;
    int64_t result; /* bytes transferred, as from pread or pwrite, or a negative error number */
};

struct forebay_stats {
    uint64_t channel_bytes; /* transferred through shared memory */
    uint64_t kernel_bytes;  /* transferred by pread and pwrite */
    uint64_t system_calls;  /* made by forebay_submit and forebay_wait */
    uint64_t attached;      /* 1 while a Forebay daemon serves the channel, otherwise 0 */
};

/* Creates a channel with buffer_bytes of memory for buffers, at most 1 GiB, and stores it in *channel.
 * fd is any open file or directory of the mount, and may be closed afterwards. Returns 0, also if fd is not on Forebay.
 * Errors: -EBADF, -EINVAL (buffer_bytes), -ENOMEM, -EMFILE, -EFBIG (RLIMIT_FSIZE is below buffer_bytes + 64 KiB). */
int forebay_channel_create(int fd, size_t buffer_bytes, forebay_channel **channel);

/* Waits for outstanding requests, then frees the channel and its buffers. Closes no descriptor. Accepts NULL. */
void forebay_channel_destroy(forebay_channel *channel);

/* Returns a buffer aligned to 4 KiB, or NULL if the channel's memory is used up or 1,024 buffers exist. */
void *forebay_buffer_alloc(forebay_channel *channel, size_t bytes);

/* Frees a buffer that no outstanding request uses. Returns 0, or -EINVAL if it is not one of this channel. */
int forebay_buffer_free(forebay_channel *channel, void *buffer);

/* Registers an open regular file and returns the number to put in requests. fd must stay open, with the same flags,
 * until forebay_unregister. Errors: -EBADF, -EINVAL (not a regular file), -EMFILE (1,024 files are registered). */
int forebay_register(forebay_channel *channel, int fd);

/* Ends a registration. Returns 0, -EBADF, or -EBUSY while a request for the file is outstanding. */
int forebay_unregister(forebay_channel *channel, int file);

/* Starts requests and returns how many: fewer than count if the queue is full. Each of them gets one completion, an
 * invalid one with an error. Requests run in any order. Leave a buffer alone until its request has completed. */
int forebay_submit(forebay_channel *channel, const struct forebay_request *requests, unsigned count);

/* Stores up to max completions and returns their number. Waits until there are min, no request is outstanding, or
 * timeout_ms have passed (-1: no limit). Signals do not end the wait. A completed write is visible to all processes of
 * the node; fsync or close makes it durable. */
int forebay_wait(forebay_channel *channel, struct forebay_completion *completions, unsigned min, unsigned max,
                 int timeout_ms);

/* Stores the channel's counters in *stats. Returns 0. */
int forebay_channel_stats(forebay_channel *channel, struct forebay_stats *stats);

#ifdef __cplusplus
}
#endif

#endif
