/* Benchmark: random 4 KiB reads of one file, through the C API at depth 32 or with O_DIRECT preads.
 *
 *   random_reads api|direct FILE READS [COPY]
 *
 * Both modes read the same offsets. Reads run in rounds that fill 4 MiB of buffers. Between rounds the clock is stopped
 * and every block is compared with a copy in memory, which is loaded from COPY or FILE. Prints one line of JSON.
 */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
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

/* Refills the queue when half of it has completed, so that one wake-up serves many reads. */
static void read_with_api(forebay_channel *channel, const struct forebay_request *requests, unsigned count) {
    struct forebay_completion completions[DEPTH];
    for (unsigned sent = 0, done = 0; done < count;) {
        unsigned room = DEPTH - (sent - done), left = count - sent;
        sent += (unsigned)check(forebay_submit(channel, requests + sent, room < left ? room : left), "submit");
        int taken = check(forebay_wait(channel, completions, DEPTH / 2, DEPTH, -1), "wait");
        for (int i = 0; i < taken; i++, done++)
            if (check((int)completions[i].result, "read") != BLOCK)
                errx(1, "short read");
    }
}

static void read_directly(int fd, const struct forebay_request *requests, unsigned count) {
    for (unsigned i = 0; i < count; i++)
        if (pread(fd, requests[i].buffer, BLOCK, (off_t)requests[i].offset) != BLOCK)
            err(1, "pread");
}

int main(int argc, char **argv) {
    if (argc < 4 || argc > 5 || (strcmp(argv[1], "api") && strcmp(argv[1], "direct")) || atol(argv[3]) <= 0)
        errx(2, "usage: random_reads api|direct FILE READS [COPY]");
    int uses_api = !strcmp(argv[1], "api");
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
            read_with_api(channel, requests, count);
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
