/* Copies a file with Forebay's C API, 16 blocks at a time.
 *
 *   cc -o copy copy.c -lforebay_bypass
 *   ./copy SOURCE TARGET
 */
#include <err.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <forebay.h>

enum { BLOCK = 1 << 20, DEPTH = 16 };

static int check(int result, const char *what) {
    if (result < 0)
        errx(1, "%s: %s", what, strerror(-result));
    return result;
}

/* Submits a batch and waits until all of it is done. */
static void run(forebay_channel *channel, const struct forebay_request *batch, unsigned count, const char *path) {
    struct forebay_completion done[DEPTH];
    check(forebay_submit(channel, batch, count), "submit");
    check(forebay_wait(channel, done, count, count, -1), "wait");
    for (unsigned i = 0; i < count; i++)
        if ((uint64_t)check((int)done[i].result, path) != batch[done[i].user_data].length)
            errx(1, "%s: short transfer", path);
}

int main(int argc, char **argv) {
    if (argc != 3)
        errx(2, "usage: copy SOURCE TARGET");
    struct stat status;
    int in = open(argv[1], O_RDONLY);
    if (in < 0 || fstat(in, &status))
        err(1, "%s", argv[1]);
    int out = open(argv[2], O_WRONLY | O_CREAT | O_EXCL, 0666);
    if (out < 0)
        err(1, "%s", argv[2]);

    forebay_channel *channel;
    check(forebay_channel_create(out, DEPTH * BLOCK, &channel), "create a channel");
    char *buffers = forebay_buffer_alloc(channel, DEPTH * BLOCK);
    int source = check(forebay_register(channel, in), argv[1]);
    int target = check(forebay_register(channel, out), argv[2]);

    for (uint64_t offset = 0, size = (uint64_t)status.st_size; offset < size;) {
        struct forebay_request reads[DEPTH], writes[DEPTH];
        unsigned count = 0;
        for (; count < DEPTH && offset < size; count++, offset += BLOCK) {
            uint64_t length = size - offset < BLOCK ? size - offset : BLOCK;
            char *buffer = buffers + count * BLOCK;
            reads[count] = (struct forebay_request){FOREBAY_READ, source, offset, buffer, length, count};
            writes[count] = (struct forebay_request){FOREBAY_WRITE, target, offset, buffer, length, count};
        }
        run(channel, reads, count, argv[1]);
        run(channel, writes, count, argv[2]);
    }

    struct forebay_stats stats;
    forebay_channel_stats(channel, &stats);
    forebay_channel_destroy(channel);
    if (fsync(out) || close(out))
        err(1, "%s", argv[2]);
    printf("%" PRIu64 " bytes through the channel, %" PRIu64 " through the kernel\n", stats.channel_bytes,
           stats.kernel_bytes);
    return 0;
}
