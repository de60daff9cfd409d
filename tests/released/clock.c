/* A preload library that adds CLOCK_OFFSET_S seconds to the wall clock, which a time namespace cannot do.
 *
 * Rust and Python read that clock with clock_gettime. RocksDB keeps the real time of gettimeofday, because it gives
 * the kernel deadlines in it.
 */
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now)
{
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME)
        now->tv_sec += CLOCK_OFFSET_S;
    return result;
}
