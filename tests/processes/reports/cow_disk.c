/* A full copy-on-write filesystem: writes fail with ENOSPC while the file named by WRITES_FAIL exists, and fsyncs while
 * the file named by FSYNCS_FAIL exists. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fails(const char *variable) {
    if (access(getenv(variable), F_OK) != 0) {
        return 0;
    }
    errno = ENOSPC;
    return 1;
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t at) {
    return fails("WRITES_FAIL") ? -1 : syscall(SYS_pwrite64, file, bytes, count, at);
}

int fdatasync(int file) {
    return fails("FSYNCS_FAIL") ? -1 : (int)syscall(SYS_fdatasync, file);
}
