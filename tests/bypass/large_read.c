/* large_read FILE OFFSET: reads up to 16 MiB with one request of the C API, and prints them. */
#include <assert.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>

#include "forebay.h"

enum { BYTES = 16 << 20 };

int main(int argc, char **argv) {
    assert(argc == 3);
    int fd = open(argv[1], O_RDONLY);
    forebay_channel *channel;
    assert(fd >= 0 && forebay_channel_create(fd, BYTES, &channel) == 0);
    struct forebay_request request = {
        FOREBAY_READ, forebay_register(channel, fd), strtoull(argv[2], NULL, 10), forebay_buffer_alloc(channel, BYTES), BYTES, 0,
    };
    struct forebay_completion done;
    assert(forebay_submit(channel, &request, 1) == 1);
    assert(forebay_wait(channel, &done, 1, 1, -1) == 1 && done.result > 0);
    struct forebay_stats stats;
    assert(forebay_channel_stats(channel, &stats) == 0 && stats.channel_bytes == (uint64_t)done.result);
    assert(fwrite(request.buffer, done.result, 1, stdout) == 1);
    forebay_channel_destroy(channel);
    return 0;
}
