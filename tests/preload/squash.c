/* Shows every file as owned by nobody, as an NFS export with `all_squash` does. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int statx(int dir, const char *path, int flags, unsigned mask, struct statx *about) {
    int result = syscall(SYS_statx, dir, path, flags, mask, about);
    if (!result) {
        about->stx_uid = about->stx_gid = 65534;
    }
    return result;
}
