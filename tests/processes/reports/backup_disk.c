/* Interposed on violet-client. It reports each fsync and rename on standard output, and fails the fsync whose number is in
   FULL_AT_FSYNC, as a full disk with delayed allocation does. The write to a file whose number is in FULL_AT_WRITE fails too. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int file) {
    static int calls;
    char link[64], path[4096] = {0};
    if (++calls == atoi(getenv("FULL_AT_FSYNC"))) {
        errno = ENOSPC;
        return -1;
    }
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) > 0) {
        dprintf(STDOUT_FILENO, "fsync %s\n", path);
    }
    return (int)syscall(SYS_fsync, file);
}

ssize_t write(int file, const void *bytes, size_t count) {
    static int calls;
    struct stat status;
    if (fstat(file, &status) == 0 && S_ISREG(status.st_mode) && ++calls == atoi(getenv("FULL_AT_WRITE"))) {
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_write, file, bytes, count);
}

int rename(const char *from, const char *to) {
    dprintf(STDOUT_FILENO, "rename to %s\n", to);
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}
