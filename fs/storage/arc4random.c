/* Debian 12's libstdc++.a calls arc4random for std::random_device. glibc has it from 2.36 on, and RHEL 9 has 2.34. */

#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/random.h>

uint32_t arc4random(void) {
    uint32_t value;
    while (getrandom(&value, sizeof value, 0) != (ssize_t)sizeof value) {
        if (errno != EINTR) {
            abort();
        }
    }
    return value;
}
