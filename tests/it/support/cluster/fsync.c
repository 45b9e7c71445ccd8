/* Replaces fsync and fdatasync, by LD_PRELOAD, to simulate a disk that ignores them or fails.
 *
 * The variable FSYNC_MODE names a file, whose first character selects what each call does:
 *   s        It is skipped.
 *   f        It fails.
 *   h        It hangs.
 *   dNUMBER  It is delayed by this many milliseconds.
 *   kNUMBER  The call with this number kills the process. */

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static char read_mode(int *number) {
    char text[16] = {0};
    int file = open(getenv("FSYNC_MODE"), O_RDONLY | O_CLOEXEC);
    if (file >= 0) {
        if (read(file, text, sizeof text - 1) < 0) text[0] = 0;
        close(file);
    }
    *number = atoi(text + 1);
    return text[0];
}

static int sync_by(long call, int fd) {
    static _Atomic int calls;
    char mode;
    int number;
    while ((mode = read_mode(&number)) == 'h') usleep(10000);
    if (mode == 'd') usleep(number * 1000);
    if (mode == 'k' && ++calls == number) raise(SIGKILL);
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
