/* Every filesystem reports 1 MiB of free space. */
#define _GNU_SOURCE
#include <sys/statvfs.h>

int statvfs64(const char *path, struct statvfs64 *space) {
    (void)path;
    *space = (struct statvfs64){.f_frsize = 4096, .f_blocks = 1 << 20, .f_bavail = 256};
    return 0;
}
