/* cufile write|read PATH: writes 32 MiB through NVIDIA's cuFile, or reads a file through it to standard output. */
#define _GNU_SOURCE
#include <assert.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define BYTES (32 << 20)

/* The parts of cufile.h that this needs. That header includes CUDA's. */
struct status {
    int error, driver_error;
};
struct descriptor {
    int type;
    union {
        int fd;
        void *pointer;
    } handle;
    const void *operations;
};
typedef ssize_t transfer(void *handle, void *buffer, size_t len, off_t offset, off_t buffer_offset);

/* cuFile loops for ever on a kernel without /proc/modules. */
FILE *fopen64(const char *path, const char *mode) {
    FILE *(*next)(const char *, const char *) = dlsym(RTLD_NEXT, "fopen64");
    return next(strcmp(path, "/proc/modules") == 0 && access(path, R_OK) != 0 ? "/dev/null" : path, mode);
}

int main(int argc, char **argv) {
    assert(argc == 3);
    void *library = dlopen("libcufile.so.0", RTLD_NOW), *handle;
    assert(library);
    struct status (*open_driver)(void) = dlsym(library, "cuFileDriverOpen");
    struct status (*register_file)(void **, struct descriptor *) = dlsym(library, "cuFileHandleRegister");
    int writes = strcmp(argv[1], "write") == 0;
    struct descriptor file = {.type = 1, .handle.fd = open(argv[2], O_DIRECT | (writes ? O_CREAT | O_RDWR : O_RDONLY), 0644)};
    assert(file.handle.fd >= 0 && open_driver().error == 0 && register_file(&handle, &file).error == 0);

    char *buffer = aligned_alloc(4096, 2 * BYTES);
    transfer *read_file = dlsym(library, "cuFileRead"), *write_file = dlsym(library, "cuFileWrite");
    if (writes) {
        for (int i = 0; i < BYTES; i++) buffer[i] = (char)(i % 251);
        assert(write_file(handle, buffer, BYTES, 0, 0) == BYTES);
        assert(read_file(handle, buffer + BYTES, BYTES, 0, 0) == BYTES && memcmp(buffer, buffer + BYTES, BYTES) == 0);
    } else {
        assert(read_file(handle, buffer, BYTES, 0, 0) == BYTES);
    }
    assert(fwrite(buffer, 1, BYTES, stdout) == BYTES);
    return close(file.handle.fd);
}
