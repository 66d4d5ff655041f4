/* Advances the system clock by an hour while the file that CLOCK_STEPPED names exists. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (real == NULL) {
        real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    }
    int status = real(clock, time), error = errno;
    const char *file = clock == CLOCK_REALTIME ? getenv("CLOCK_STEPPED") : NULL;
    if (status == 0 && file != NULL && access(file, F_OK) == 0) {
        time->tv_sec += 3600;
    }
    errno = error;
    return status;
}
