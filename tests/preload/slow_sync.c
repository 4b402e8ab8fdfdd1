/* Makes each sync of the process that it is loaded into take at least SYNC_US microseconds. Syncs
 * of several threads overlap, as on a disk behind a network. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int slowly(long call, int file) {
    const char *least_us = getenv("SYNC_US");
    struct timespec until;
    if (!least_us || clock_gettime(CLOCK_MONOTONIC, &until)) abort();
    until.tv_nsec += 1000 * strtol(least_us, NULL, 10);
    until.tv_sec += until.tv_nsec / 1000000000;
    until.tv_nsec %= 1000000000;
    int result = (int)syscall(call, file);
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL) == EINTR) continue;
    return result;
}

int fsync(int file) { return slowly(SYS_fsync, file); }

int fdatasync(int file) { return slowly(SYS_fdatasync, file); }
