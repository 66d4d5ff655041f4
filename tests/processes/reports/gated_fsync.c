/* A disk under the test's control: an fsync blocks while the file named by FSYNCS_BLOCK exists. It then fails with EIO if it
   can delete the file named by FSYNC_FAILS, so that a second attempt would succeed, as on Linux. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    while (access(getenv("FSYNCS_BLOCK"), F_OK) == 0) {
        usleep(1000);
    }
    if (unlink(getenv("FSYNC_FAILS")) == 0) {
        errno = EIO;
        return -1;
    }
    return (int)syscall(SYS_fdatasync, file);
}
