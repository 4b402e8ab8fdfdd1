/*
 * Records which thread makes which call of the file system.
 *
 * Each call appends "THREAD CALL PATH" to the file that STORE_FILE_CALLS names.
 * Calls on sockets and pipes are left out.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

/* It calls the kernel directly, so that it does not record itself. */
static void at_path(const char *call, long path) {
    const char *record = getenv("STORE_FILE_CALLS");
    char thread[16] = "", line[1200];
    if (!record || !path || !*(const char *)path)
        return;
    prctl(PR_GET_NAME, thread);
    int length = snprintf(line, sizeof line, "%s %s %.1000s\n", thread, call, (const char *)path);
    long file = syscall(SYS_openat, AT_FDCWD, record, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    syscall(SYS_write, file, line, length);
    syscall(SYS_close, file);
}

static void at_file(const char *call, long file) {
    char link[32], path[1000] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", (int)file);
    if (readlink(link, path, sizeof path - 1) > 0 && path[0] == '/')
        at_path(call, (long)path);
}

/* All these functions take at most five integers or pointers, which travel in registers. */
#define RECORD(name, note, argument)                                \
    long own_##name(long, long, long, long, long) __asm__(#name);   \
    long own_##name(long a, long b, long c, long d, long e) {       \
        static long (*real)(long, long, long, long, long);          \
        int before = errno;                                         \
        if (!real)                                                  \
            real = dlsym(RTLD_NEXT, #name);                         \
        note(#name, argument);                                      \
        errno = before;                                             \
        return real(a, b, c, d, e);                                 \
    }

RECORD(open, at_path, a)
RECORD(open64, at_path, a)
RECORD(openat, at_path, b)
RECORD(openat64, at_path, b)
RECORD(opendir, at_path, a)
RECORD(statx, at_path, b)
RECORD(stat64, at_path, a)
RECORD(lstat64, at_path, a)
RECORD(statvfs, at_path, a)
RECORD(realpath, at_path, a)
RECORD(rename, at_path, a)
RECORD(unlink, at_path, a)
RECORD(mkdir, at_path, a)
RECORD(chmod, at_path, a)
RECORD(getaddrinfo, at_path, a)
RECORD(read, at_file, a)
RECORD(write, at_file, a)
RECORD(pread64, at_file, a)
RECORD(pwrite64, at_file, a)
RECORD(fsync, at_file, a)
RECORD(fdatasync, at_file, a)
RECORD(ftruncate64, at_file, a)
RECORD(flock, at_file, a)
RECORD(close, at_file, a)
