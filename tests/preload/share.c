/* Gives a process the limits of network shares and overlays: no hard links, no sync of a directory,
 * no rename of a directory from before its start, and files that are root's, with mode 0777. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int refuse(int error) {
    errno = error;
    return -1;
}

int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) { return refuse(EPERM); }

int chown(const char *path, uid_t user, gid_t group) { return refuse(EPERM); }

uid_t geteuid(void) { return 999; }

int fsync(int file) {
    struct stat about;
    return !fstat(file, &about) && S_ISDIR(about.st_mode) ? refuse(EINVAL) : syscall(SYS_fsync, file);
}

int rename(const char *from, const char *to) {
    struct stat about;
    int is_old_dir = !stat(from, &about) && S_ISDIR(about.st_mode) && !strstr(from, ".restoring");
    return is_old_dir ? refuse(EXDEV) : renameat(AT_FDCWD, from, AT_FDCWD, to);
}

int statx(int dir, const char *path, int flags, unsigned mask, struct statx *about) {
    int result = syscall(SYS_statx, dir, path, flags, mask, about);
    if (!result) {
        about->stx_uid = about->stx_gid = 0;
        about->stx_mode |= 0777;
    }
    return result;
}
