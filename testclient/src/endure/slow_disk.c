/* A slow disk: each fsync takes two more seconds while the file named by DISK_IS_SLOW exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    if (access(getenv("DISK_IS_SLOW"), F_OK) == 0) {
        sleep(2);
    }
    return (int)syscall(SYS_fdatasync, file);
}
