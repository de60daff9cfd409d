/* Checks of the C API, and of the preload library where a check needs C. Runs in a folder of a mount. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include <forebay.h>

enum { MIB = 1 << 20 };

static forebay_channel *channel;
static char *buffer;
static char plain[4 * MIB];

static int64_t transfer(uint32_t op, int file, uint64_t offset, void *memory, uint64_t length) {
    struct forebay_request request = {op, file, offset, memory, length, 77};
    struct forebay_completion completion;
    assert(forebay_submit(channel, &request, 1) == 1);
    assert(forebay_wait(channel, &completion, 1, 1, -1) == 1 && completion.user_data == 77);
    return completion.result;
}

/* Asserts how many bytes took each path since the last call. */
static void took(uint64_t channel_bytes, uint64_t kernel_bytes) {
    static struct forebay_stats before;
    struct forebay_stats now;
    assert(forebay_channel_stats(channel, &now) == 0 && now.attached == 1);
    assert(now.channel_bytes - before.channel_bytes == channel_bytes);
    assert(now.kernel_bytes - before.kernel_bytes == kernel_bytes);
    before = now;
}

static int is_filled(const char *memory, char byte, size_t length) {
    return memory[0] == byte && !memcmp(memory, memory + 1, length - 1);
}

static void writes_and_reads(void) {
    int out = open("api", O_CREAT | O_EXCL | O_WRONLY, 0600), writer = forebay_register(channel, out);
    int in = open("api", O_RDONLY), reader = forebay_register(channel, in);
    memset(buffer, 'a', 3 * MIB);
    assert(transfer(FOREBAY_WRITE, writer, 0, buffer, 3 * MIB) == 3 * MIB);
    took(3 * MIB, 0);
    /* The daemon has its own copy by now. */
    memset(buffer, 'x', 3 * MIB);
    struct stat status;
    assert(fstat(in, &status) == 0 && status.st_size == 3 * MIB);

    assert(transfer(FOREBAY_READ, reader, 0, buffer, MIB) == MIB && is_filled(buffer, 'a', MIB));
    took(MIB, 0);

    /* A small read uses the kernel, which raises the mark. Below it a mapping may have dirty pages while a handle can write. */
    assert(pread(in, buffer, 1, 0) == 1);
    assert(transfer(FOREBAY_READ, reader, 0, buffer, MIB) == MIB && is_filled(buffer, 'a', MIB));
    took(0, MIB);
    memset(buffer, 'b', MIB);
    assert(transfer(FOREBAY_WRITE, writer, 0, buffer, MIB) == MIB);
    took(0, MIB);
    assert(transfer(FOREBAY_WRITE, reader, 0, buffer, 1) == -EBADF);
    assert(transfer(FOREBAY_READ, writer, 0, buffer, 1) == -EBADF);
    assert(forebay_unregister(channel, writer) == 0 && close(out) == 0);

    /* The kernel releases the writer's handle after close has returned. */
    struct forebay_stats before, after;
    do {
        forebay_channel_stats(channel, &before);
        assert(transfer(FOREBAY_READ, reader, 0, buffer, 4 * MIB) == 3 * MIB);
        assert(is_filled(buffer, 'b', MIB) && is_filled(buffer + MIB, 'a', 2 * MIB));
        forebay_channel_stats(channel, &after);
    } while (after.channel_bytes == before.channel_bytes);
    assert(transfer(FOREBAY_READ, reader, 3 * MIB, buffer, 1) == 0);
    assert(transfer(FOREBAY_READ, reader, 0, plain, MIB) == MIB && is_filled(plain, 'b', MIB));

    /* A descriptor that was reused never yields the other file's bytes. */
    assert(dup2(open("/etc/passwd", O_RDONLY), in) == in);
    assert(transfer(FOREBAY_READ, reader, 0, plain, 1) == -EBADF);
    assert(forebay_unregister(channel, reader) == 0 && close(in) == 0);
}

static void invalid_use_and_a_full_queue(void) {
    int file = forebay_register(channel, open("api", O_RDONLY));
    assert(transfer(9, file, 0, buffer, 1) == -EINVAL);
    assert(transfer(FOREBAY_READ, -1, 0, buffer, 1) == -EBADF);
    assert(transfer(FOREBAY_READ, file, UINT64_MAX, buffer, 1) == -EINVAL);
    assert(transfer(FOREBAY_READ, file, 0, NULL, 1) == -EFAULT);
    assert(forebay_register(channel, -1) == -EBADF && forebay_register(channel, open(".", O_RDONLY)) == -EINVAL);
    assert(!forebay_buffer_alloc(channel, 1) && forebay_buffer_free(channel, plain) == -EINVAL);
    forebay_channel *other;
    assert(forebay_channel_create(-1, MIB, &other) == -EBADF && forebay_channel_create(0, 0, &other) == -EINVAL);

    static struct forebay_request requests[FOREBAY_QUEUE_DEPTH + 1];
    static struct forebay_completion completions[FOREBAY_QUEUE_DEPTH + 1];
    for (unsigned i = 0; i <= FOREBAY_QUEUE_DEPTH; i++)
        requests[i] = (struct forebay_request){FOREBAY_READ, file, 2 * MIB, buffer + i * 4096, i + 1, i + 1};
    assert(forebay_submit(channel, requests, FOREBAY_QUEUE_DEPTH + 1) == FOREBAY_QUEUE_DEPTH);
    assert(forebay_submit(channel, requests, 1) == 0 && forebay_unregister(channel, file) == -EBUSY);
    assert(forebay_wait(channel, completions, FOREBAY_QUEUE_DEPTH + 1, FOREBAY_QUEUE_DEPTH + 1, -1) == FOREBAY_QUEUE_DEPTH);
    for (unsigned i = 0; i < FOREBAY_QUEUE_DEPTH; i++)
        assert(completions[i].result == (int64_t)completions[i].user_data);

    int status;
    if (fork() == 0) {
        assert(forebay_submit(channel, requests, 1) == -EBADF);
        forebay_channel_destroy(channel);
        _exit(0);
    }
    assert(wait(&status) > 0 && status == 0);
    assert(transfer(FOREBAY_READ, file, 0, buffer, 1) == 1);
}

static int handler_fd;
static volatile sig_atomic_t handler_writes;
static char handler_data[MIB / 4];

static void write_in_handler(int signal) {
    (void)signal;
    if (handler_writes < 20) {
        assert(write(handler_fd, handler_data, sizeof handler_data) == sizeof handler_data);
        handler_writes++;
    }
}

/* A handler that interrupts a bypassed write must not use the channel that holds that write's data. */
static void writes_in_a_signal_handler(void) {
    int fd = open("interrupted", O_CREAT | O_EXCL | O_RDWR, 0600);
    handler_fd = open("handler", O_CREAT | O_EXCL | O_RDWR, 0600);
    memset(handler_data, 'h', sizeof handler_data);
    memset(plain, 'm', sizeof plain);
    signal(SIGALRM, write_in_handler);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 500}, {0, 500}}, NULL);
    errno = EDOM;
    for (int i = 0; i < 3; i++)
        assert(write(fd, plain, sizeof plain) == sizeof plain && errno == EDOM);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 0}, {0, 0}}, NULL);
    for (int i = 0; i < 3; i++)
        assert(pread(fd, plain, sizeof plain, i * (off_t)sizeof plain) == sizeof plain && is_filled(plain, 'm', sizeof plain));
    assert(handler_writes > 0);
    for (int i = 0; i < handler_writes; i++)
        assert(pread(handler_fd, plain, MIB / 4, i * (MIB / 4)) == MIB / 4 && is_filled(plain, 'h', MIB / 4));
}

static void *read_for_ever(void *fd) {
    char byte;
    while (read(*(int *)fd, &byte, 1) >= 0)
        ;
    return NULL;
}

static void *write_for_ever(void *fd) {
    while (pwrite(*(int *)fd, plain, MIB, 0) == MIB)
        ;
    return NULL;
}

static void read_and_write_are_cancellation_points(void) {
    int fds[3];
    assert(pipe(fds) == 0);
    fds[2] = open("cancelled", O_CREAT | O_EXCL | O_WRONLY, 0600);
    pthread_t threads[2];
    pthread_create(&threads[0], NULL, read_for_ever, &fds[0]);
    pthread_create(&threads[1], NULL, write_for_ever, &fds[2]);
    for (int i = 0; i < 2; i++) {
        void *result;
        assert(pthread_cancel(threads[i]) == 0 && pthread_join(threads[i], &result) == 0 && result == PTHREAD_CANCELED);
    }
}

int main(void) {
    int folder = open(".", O_RDONLY);
    assert(forebay_channel_create(folder, 4 * MIB, &channel) == 0 && close(folder) == 0);
    assert((buffer = forebay_buffer_alloc(channel, 4 * MIB)));
    writes_and_reads();
    invalid_use_and_a_full_queue();
    assert(forebay_buffer_free(channel, buffer) == 0);
    forebay_channel_destroy(channel);
    writes_in_a_signal_handler();
    read_and_write_are_cancellation_points();
    return 0;
}
