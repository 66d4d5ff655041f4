/* Stands between a program and the disk: there is no room for another slot while the file that DISK_IS_FULL names is there. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fallocate64(int file, int mode, off64_t from, off64_t bytes) {
    if (access(getenv("DISK_IS_FULL"), F_OK) == 0) {
        errno = ENOSPC;
        return -1;
    }
    return (int)syscall(SYS_fallocate, file, mode, from, bytes);
}

int fallocate(int file, int mode, off_t from, off_t bytes) {
    return fallocate64(file, mode, from, bytes);
}
