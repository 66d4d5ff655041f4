/* Stalls single threads of a node in random calls of memcpy, as a page fault would, with or without a lock held.
 *
 * It acts only while the file STALL_LOG exists, and appends one byte to it per stall. With LONG_STALLS, some stalls outlast
 * the node's timeouts. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum {
    CALLS_BETWEEN_MAX = 1000,
    /* At most one stall begins in each such period, so that the rate depends little on the load and the build. */
    PERIOD_MS = 50,
    SHORT_US_MAX = 20000,
    LONG_US_MAX = 900000,
    LONG_ONE_IN = 40,
};

static __thread __attribute__((tls_model("initial-exec"))) int calls_left;
static int64_t last_period;

static int runs_the_core(void) {
    char name[16];
    prctl(PR_GET_NAME, name);
    return strstr(name, "v-worker") || strstr(name, "v-listener") || strstr(name, "v-control");
}

static void maybe_stall(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    unsigned seed = now.tv_nsec;
    calls_left = rand_r(&seed) % CALLS_BETWEEN_MAX;
    int64_t period = (now.tv_sec * INT64_C(1000) + now.tv_nsec / 1000000) / PERIOD_MS;
    if (!runs_the_core() || __atomic_exchange_n(&last_period, period, __ATOMIC_RELAXED) == period) return;
    int log = open(getenv("STALL_LOG"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (log < 0) return;
    int is_long = getenv("LONG_STALLS") && rand_r(&seed) % LONG_ONE_IN == 0;
    if (write(log, ".", 1) == 1) usleep(rand_r(&seed) % (is_long ? LONG_US_MAX : SHORT_US_MAX));
    close(log);
}

void *memcpy(void *to, const void *from, size_t bytes) {
    /* The compiler must not turn the call back into one of memcpy. */
    void *(*volatile copy)(void *, const void *, size_t) = memmove;
    if (calls_left-- == 0) {
        int saved = errno;
        maybe_stall();
        errno = saved;
    }
    return copy(to, from, bytes);
}
