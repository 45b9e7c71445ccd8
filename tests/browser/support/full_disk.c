/* Replaces pwrite, by LD_PRELOAD, to simulate a disk that is full while the file that DISK_FULL names exists. */

#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pwrite64(int fd, const void *bytes, size_t count, off_t offset) {
    if (access(getenv("DISK_FULL"), F_OK) != 0) return syscall(SYS_pwrite64, fd, bytes, count, offset);
    errno = ENOSPC;
    return -1;
}
