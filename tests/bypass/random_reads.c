/* Benchmark: random 4 KiB reads of one file.
 *
 *   random_reads api|api-32|aio-32|direct FILE READS [COPY]
 *
 * `api` keeps 16 to 32 reads in flight through the C API. `api-32` and `aio-32` submit 32 and wait for all, the latter
 * through the kernel. `direct` makes O_DIRECT preads.
 *
 * All modes read the same offsets. Reads run in rounds that fill 4 MiB of buffers. Between rounds the clock is stopped
 * and every block is compared with a copy in memory, which is loaded from COPY or FILE. Prints one line of JSON.
 */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <linux/aio_abi.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include <forebay.h>

enum { BLOCK = 4096, DEPTH = 32, ROUND = 1024 };

static int check(int result, const char *what) {
    if (result < 0)
        errx(1, "%s: %s", what, strerror(-result));
    return result;
}

static double seconds(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static char *load(const char *path, size_t *size) {
    struct stat status;
    FILE *file = fopen(path, "rb");
    if (!file || fstat(fileno(file), &status))
        err(1, "%s", path);
    *size = (size_t)status.st_size;
    char *data = malloc(*size);
    if (*size < BLOCK || !data || fread(data, 1, *size, file) != *size)
        errx(1, "%s: cannot load it, or it has less than %d bytes", path, BLOCK);
    fclose(file);
    return data;
}

/* Refills the queue when `refill` reads have completed, so that one wake-up serves many reads. */
static void read_with_api(forebay_channel *channel, const struct forebay_request *requests, unsigned count, unsigned refill) {
    struct forebay_completion completions[DEPTH];
    for (unsigned sent = 0, done = 0; done < count;) {
        unsigned room = DEPTH - (sent - done), left = count - sent;
        sent += (unsigned)check(forebay_submit(channel, requests + sent, room < left ? room : left), "submit");
        int taken = check(forebay_wait(channel, completions, refill, DEPTH, -1), "wait");
        for (int i = 0; i < taken; i++, done++)
            if (check((int)completions[i].result, "read") != BLOCK)
                errx(1, "short read");
    }
}

static void read_with_aio(aio_context_t context, int fd, const struct forebay_request *requests, unsigned count) {
    struct iocb blocks[DEPTH], *ready[DEPTH];
    struct io_event events[DEPTH];
    for (unsigned done = 0; done < count; done += DEPTH) {
        long depth = count - done < DEPTH ? count - done : DEPTH;
        for (long i = 0; i < depth; i++) {
            const struct forebay_request *read = &requests[done + i];
            ready[i] = &blocks[i];
            blocks[i] = (struct iocb){.aio_fildes = (uint32_t)fd, .aio_buf = (uintptr_t)read->buffer,
                                      .aio_nbytes = BLOCK, .aio_offset = (int64_t)read->offset};
        }
        if (syscall(SYS_io_submit, context, depth, ready) != depth ||
            syscall(SYS_io_getevents, context, depth, depth, events, NULL) != depth)
            err(1, "asynchronous reads");
        for (long i = 0; i < depth; i++)
            if (check((int)events[i].res, "read") != BLOCK)
                errx(1, "short read");
    }
}

static void read_directly(int fd, const struct forebay_request *requests, unsigned count) {
    for (unsigned i = 0; i < count; i++)
        if (pread(fd, requests[i].buffer, BLOCK, (off_t)requests[i].offset) != BLOCK)
            err(1, "pread");
}

int main(int argc, char **argv) {
    const char *mode = argc > 1 ? argv[1] : "";
    int waits_for_all = !strcmp(mode, "api-32"), uses_api = waits_for_all || !strcmp(mode, "api");
    int uses_aio = !strcmp(mode, "aio-32");
    if (argc < 4 || argc > 5 || !(uses_api || uses_aio || !strcmp(mode, "direct")) || atol(argv[3]) <= 0)
        errx(2, "usage: random_reads api|api-32|aio-32|direct FILE READS [COPY]");
    aio_context_t context = 0;
    if (uses_aio && syscall(SYS_io_setup, DEPTH, &context))
        err(1, "io_setup");
    uint64_t reads = (uint64_t)atol(argv[3]), random = 1;
    size_t size;
    char *expected = load(argv[argc == 5 ? 4 : 2], &size), *buffers;
    int fd = open(argv[2], O_RDONLY | O_DIRECT), file = -1;
    if (fd < 0)
        err(1, "%s", argv[2]);
    forebay_channel *channel = NULL;
    if (uses_api) {
        check(forebay_channel_create(fd, ROUND * BLOCK, &channel), "create a channel");
        file = check(forebay_register(channel, fd), "register");
        buffers = forebay_buffer_alloc(channel, ROUND * BLOCK);
    } else {
        buffers = aligned_alloc(BLOCK, ROUND * BLOCK);
    }
    if (!buffers)
        errx(1, "no memory for buffers");

    static struct forebay_request requests[ROUND];
    double cpu = 0, elapsed = 0;
    for (uint64_t done = 0; done < reads; done += ROUND) {
        unsigned count = reads - done < ROUND ? (unsigned)(reads - done) : ROUND;
        memset(buffers, 0, ROUND * BLOCK);
        for (unsigned i = 0; i < count; i++) {
            random = random * 6364136223846793005u + 1442695040888963407u;
            uint64_t offset = (random >> 32) % (size / BLOCK) * BLOCK;
            requests[i] = (struct forebay_request){FOREBAY_READ, file, offset, buffers + i * BLOCK, BLOCK, i};
        }
        double cpu_start = seconds(CLOCK_PROCESS_CPUTIME_ID), start = seconds(CLOCK_MONOTONIC);
        if (uses_api)
            read_with_api(channel, requests, count, waits_for_all ? DEPTH : DEPTH / 2);
        else if (uses_aio)
            read_with_aio(context, fd, requests, count);
        else
            read_directly(fd, requests, count);
        cpu += seconds(CLOCK_PROCESS_CPUTIME_ID) - cpu_start;
        elapsed += seconds(CLOCK_MONOTONIC) - start;
        for (unsigned i = 0; i < count; i++)
            if (memcmp(requests[i].buffer, expected + requests[i].offset, BLOCK))
                errx(1, "wrong data at offset %" PRIu64, requests[i].offset);
    }

    struct forebay_stats stats = {.kernel_bytes = reads * BLOCK, .system_calls = reads};
    if (uses_api)
        check(forebay_channel_stats(channel, &stats), "stats");
    forebay_channel_destroy(channel);
    printf("{\"reads\": %" PRIu64 ", \"cpu_seconds\": %.6f, \"seconds\": %.6f, \"system_calls\": %" PRIu64
           ", \"channel_bytes\": %" PRIu64 ", \"kernel_bytes\": %" PRIu64 "}\n",
           reads, cpu, elapsed, stats.system_calls, stats.channel_bytes, stats.kernel_bytes);
    return 0;
}
