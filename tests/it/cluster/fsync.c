/* Replaces fsync and fdatasync, by LD_PRELOAD, to simulate a disk that ignores them or fails.
 *
 * While the file that FSYNC_MODE names begins with "s", they are skipped; with "f", they fail; with "h", they hang. */

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static char read_mode(void) {
    char mode = 0;
    int file = open(getenv("FSYNC_MODE"), O_RDONLY | O_CLOEXEC);
    if (file >= 0) {
        if (read(file, &mode, 1) < 0) mode = 0;
        close(file);
    }
    return mode;
}

static int sync_by(long call, int fd) {
    char mode;
    while ((mode = read_mode()) == 'h') usleep(10000);
    switch (mode) {
    case 's':
        return 0;
    case 'f':
        errno = EIO;
        return -1;
    default:
        return (int)syscall(call, fd);
    }
}

int fsync(int fd) { return sync_by(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_by(SYS_fdatasync, fd); }
