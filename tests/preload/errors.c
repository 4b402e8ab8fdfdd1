/*
 * Refuses calls of the file system, and new threads, while a program runs.
 *
 * STORE_ERRORS names a file that holds a `struct control`, which the test
 * writes (tests/support/src/errors.rs) and every process maps: a fault begins and
 * ends in all of them at once.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

enum kind { WRITE, SYNC, OPEN, RENAME, TRUNCATE, UNLINK, THREAD };

struct control {
    _Atomic uint32_t on;  /* Written last by the test; 0: no call fails. */
    _Atomic int32_t skip; /* So many calls pass first. */
    _Atomic int32_t left; /* So many calls fail then; negative: all. */
    uint32_t kinds;       /* Bits, 1 << kind. */
    int32_t error;        /* 0: a write takes half of its bytes; -200: the call takes 200 ms. */
    _Atomic uint32_t hits;
    char path[1000]; /* Only files whose path contains this. */
};

static struct control *control;

__attribute__((constructor)) static void start(void) {
    const char *name = getenv("STORE_ERRORS");
    int file = name ? open(name, O_RDWR | O_CLOEXEC) : -1;
    if (file < 0)
        return;
    void *map = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    if (map != MAP_FAILED)
        control = map;
}

/* Whether this call is to fail. */
static int fails(enum kind kind, const char *path) {
    if (!control || !atomic_load(&control->on) || !(control->kinds & 1u << kind))
        return 0;
    if (!strstr(path, control->path))
        return 0;
    if (atomic_load(&control->skip) > 0 && atomic_fetch_sub(&control->skip, 1) > 0)
        return 0;
    if (atomic_load(&control->left) >= 0 && atomic_fetch_sub(&control->left, 1) <= 0) {
        atomic_store(&control->left, 0);
        return 0;
    }
    atomic_fetch_add(&control->hits, 1);
    if (control->error < 0) {
        usleep(-control->error * 1000u);
        return 0;
    }
    errno = control->error;
    return 1;
}

static int fails_at(enum kind kind, int file) {
    char link[32], path[4096];
    if (!control || !atomic_load(&control->on))
        return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < 0)
        return 0;
    path[length] = 0;
    return fails(kind, path);
}

#define REAL(result, name, ...)         \
    static result (*real)(__VA_ARGS__); \
    if (!real)                          \
        real = (result(*)(__VA_ARGS__))dlsym(RTLD_NEXT, #name)

#define NOTHING ((size_t)-1)

/* How much a write takes of so many bytes; NOTHING: it fails. */
static size_t taken(int file, size_t count) {
    if (!fails_at(WRITE, file))
        return count;
    return control->error ? NOTHING : count - count / 2;
}

ssize_t write(int file, const void *bytes, size_t count) {
    REAL(ssize_t, write, int, const void *, size_t);
    size_t part = taken(file, count);
    return part == NOTHING ? -1 : real(file, bytes, part);
}

ssize_t pwrite(int file, const void *bytes, size_t count, off_t at) {
    REAL(ssize_t, pwrite, int, const void *, size_t, off_t);
    size_t part = taken(file, count);
    return part == NOTHING ? -1 : real(file, bytes, part, at);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t at) {
    REAL(ssize_t, pwrite64, int, const void *, size_t, off64_t);
    size_t part = taken(file, count);
    return part == NOTHING ? -1 : real(file, bytes, part, at);
}

int fsync(int file) {
    REAL(int, fsync, int);
    return fails_at(SYNC, file) ? -1 : real(file);
}

int fdatasync(int file) {
    REAL(int, fdatasync, int);
    return fails_at(SYNC, file) ? -1 : real(file);
}

/* Only what may make or change a file: reading goes on. */
#define OPENS(name)                                                  \
    int name(const char *path, int flags, ...) {                     \
        va_list rest;                                                \
        va_start(rest, flags);                                       \
        mode_t mode = flags & (O_CREAT | __O_TMPFILE) ? va_arg(rest, mode_t) : 0; \
        va_end(rest);                                                \
        REAL(int, name, const char *, int, ...);                     \
        if ((flags & O_ACCMODE) != O_RDONLY && fails(OPEN, path))    \
            return -1;                                               \
        return real(path, flags, mode);                              \
    }
OPENS(open)
OPENS(open64)

int rename(const char *from, const char *to) {
    REAL(int, rename, const char *, const char *);
    return fails(RENAME, to) ? -1 : real(from, to);
}

int ftruncate(int file, off_t length) {
    REAL(int, ftruncate, int, off_t);
    return fails_at(TRUNCATE, file) ? -1 : real(file, length);
}

int ftruncate64(int file, off64_t length) {
    REAL(int, ftruncate64, int, off64_t);
    return fails_at(TRUNCATE, file) ? -1 : real(file, length);
}

int unlink(const char *path) {
    REAL(int, unlink, const char *);
    return fails(UNLINK, path) ? -1 : real(path);
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *),
                   void *argument) {
    REAL(int, pthread_create, pthread_t *, const pthread_attr_t *, void *(*)(void *), void *);
    return fails(THREAD, "thread") ? errno : real(thread, attributes, run, argument);
}
