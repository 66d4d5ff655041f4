/* Stands between a program and its slots, and keeps what a power cut could bring back: the bytes that each write replaces, until
   the slot is synced. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* What follows is as long as `length` says: the old bytes. A sync has none. */
struct entry {
    int64_t slot, at, length;
};

static int journal = -1;
static ssize_t (*write_at)(int, const void *, size_t, off64_t);
static int (*sync_data)(int);

__attribute__((constructor)) static void open_journal(void) {
    write_at = (ssize_t (*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64");
    sync_data = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    journal = open(getenv("POWER_LOSS"), O_WRONLY | O_CREAT | O_TRUNC | O_APPEND | O_CLOEXEC, 0600);
}

/* The number of the slot that a file is, 0 = it is none. */
static int64_t slot_of(int file) {
    char link[64], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length <= 0) return 0;
    path[length] = 0;
    const char *name = strrchr(path, '/');
    return name != NULL && strstr(name, ".slot") != NULL ? strtoll(name + 1, NULL, 10) : 0;
}

static void keep(const struct entry *entry, const void *bytes) {
    char *both = malloc(sizeof *entry + entry->length);
    memcpy(both, entry, sizeof *entry);
    memcpy(both + sizeof *entry, bytes, entry->length);
    if (write(journal, both, sizeof *entry + entry->length) < 0) abort();
    free(both);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t at) {
    struct entry entry = {slot_of(file), at, length};
    if (entry.slot != 0) {
        char *old = malloc(length);
        if (pread64(file, old, length, at) != (ssize_t)length) abort();
        keep(&entry, old);
        free(old);
    }
    return write_at(file, bytes, length, at);
}

int fdatasync(int file) {
    struct entry entry = {slot_of(file), 0, 0};
    /* The power cut is due. Deleting the flag reports that an fsync has begun, and the process is killed before it ends. */
    if (entry.slot != 0 && unlink(getenv("POWER_LOSS_DUE")) == 0) for (;;) pause();
    int status = sync_data(file);
    if (entry.slot != 0 && status == 0) keep(&entry, "");
    return status;
}
