/* Replaces clock_gettime, by LD_PRELOAD, to simulate a wall clock that is wrong.
 *
 * The variable CLOCK_AHEAD names a file with the number of seconds by which the clock is ahead. It may be negative. */

#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = (int)syscall(SYS_clock_gettime, clock, time);
    if (clock != CLOCK_REALTIME) return result;
    char ahead[32] = {0};
    int file = open(getenv("CLOCK_AHEAD"), O_RDONLY | O_CLOEXEC);
    if (file < 0) return result;
    if (read(file, ahead, sizeof ahead - 1) > 0) time->tv_sec += atol(ahead);
    close(file);
    return result;
}
