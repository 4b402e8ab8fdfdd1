/* Writes down what a program, and every program that it starts, does to the files below a folder:
 * each call with its bytes, all processes in one order. `tests/support/src/journal.rs` reads it.
 *
 *   STORE_JOURNAL       the file that is written
 *   STORE_JOURNAL_ROOT  the folder, absolute
 *
 * A record is six numbers of 64 bits, { kind, file, offset, length, name, other name }, where the
 * last two are lengths; then the names, relative to the folder, then `length` bytes of kind W.
 * A file is named by its inode number.
 *
 * A call and its record are one step: nobody else changes a file in between. So a sync covers
 * exactly what stands before it.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

/* The function of libc that is hidden by the one of the same name here. */
#define REAL(result, name, ...)                                                                    \
    static result (*real)(__VA_ARGS__);                                                            \
    if (!real)                                                                                     \
        real = (result(*)(__VA_ARGS__))dlsym(RTLD_NEXT, name)

static const char *root;
static size_t root_length;
static int journal = -1;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static void give_up(const char *what) {
    dprintf(2, "journal: %s: %s\n", what, strerror(errno));
    abort();
}

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("STORE_JOURNAL");
    root = getenv("STORE_JOURNAL_ROOT");
    if (!path || !root)
        give_up("STORE_JOURNAL and STORE_JOURNAL_ROOT are not both set");
    root_length = strlen(root);
    REAL(int, "open", const char *, int, ...);
    journal = real(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (journal < 0)
        give_up(path);
}

/* Threads of a process share the lock of the file. */
static void enter(void) {
    pthread_mutex_lock(&mutex);
    while (flock(journal, LOCK_EX))
        if (errno != EINTR)
            give_up("cannot lock the journal");
}

static void leave(void) {
    int answer = errno;
    flock(journal, LOCK_UN);
    pthread_mutex_unlock(&mutex);
    errno = answer;
}

/* What `path` is called below the folder; NULL: it lies elsewhere. */
static const char *below(int dir, const char *path, char *room) {
    char link[64], base[PATH_MAX] = "";
    if (path[0] != '/') {
        if (dir == AT_FDCWD) {
            if (!getcwd(base, sizeof base))
                return NULL;
        } else {
            snprintf(link, sizeof link, "/proc/self/fd/%d", dir);
            ssize_t length = readlink(link, base, sizeof base - 1);
            if (length < 0)
                return NULL;
            base[length] = 0;
        }
    }
    int length = snprintf(room, PATH_MAX, "%s%s%s", base, base[0] && path[0] ? "/" : "", path);
    while (length > 1 && length < PATH_MAX && room[length - 1] == '/')
        room[--length] = 0;
    if (length >= PATH_MAX || strncmp(room, root, root_length))
        return NULL;
    if (room[root_length] == 0)
        return room + root_length;
    return room[root_length] == '/' ? room + root_length + 1 : NULL;
}

static void note(char kind, uint64_t file, uint64_t offset, uint64_t length, const char *name,
                 const char *other, const void *bytes) {
    uint64_t head[6] = {kind, file, offset, length, name ? strlen(name) : 0,
                        other ? strlen(other) : 0};
    struct iovec parts[4] = {{head, sizeof head},
                             {(void *)name, head[4]},
                             {(void *)other, head[5]},
                             {(void *)bytes, bytes ? length : 0}};
    size_t size = sizeof head + head[4] + head[5] + parts[3].iov_len;
    REAL(ssize_t, "writev", int, const struct iovec *, int);
    if (real(journal, parts, 4) != (ssize_t)size)
        give_up("the journal cannot be written");
}

/* The file or folder of `fd`, if it lies below the folder and still has a name. */
static const char *file_of(int fd, struct stat *about, char *room) {
    int answer = errno;
    const char *name = NULL;
    if (!fstat(fd, about) && (S_ISREG(about->st_mode) || S_ISDIR(about->st_mode)))
        name = below(fd, "", room);
    errno = answer;
    return name;
}

static int opened(int dir, const char *path, int flags, mode_t mode) {
    REAL(int, "openat", int, const char *, int, ...);
    char room[PATH_MAX];
    const char *name = flags & (O_CREAT | O_TRUNC) ? below(dir, path, room) : NULL;
    if (!name)
        return real(dir, path, flags, mode);
    enter();
    struct stat about;
    int was_there = !fstatat(dir, path, &about, 0);
    int fd = real(dir, path, flags, mode);
    if (fd >= 0 && !fstat(fd, &about)) {
        if (!was_there)
            note('C', about.st_ino, 0, 0, name, NULL, NULL);
        else if (flags & O_TRUNC)
            note('L', about.st_ino, 0, 0, NULL, NULL, NULL);
    }
    leave();
    return fd;
}

/* `path` has a folder in front of it or not. */
#define OPEN(name, dir, ...)                                                                       \
    int name(__VA_ARGS__ const char *path, int flags, ...) {                                       \
        va_list rest;                                                                              \
        va_start(rest, flags);                                                                     \
        mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0;                                  \
        va_end(rest);                                                                              \
        return opened(dir, path, flags, mode);                                                     \
    }
#define COMMA ,
OPEN(open, AT_FDCWD)
OPEN(open64, AT_FDCWD)
OPEN(openat, dir, int dir COMMA)
OPEN(openat64, dir, int dir COMMA)

/* Zeros, which fill whole segments, are not written down one by one. */
static void wrote(uint64_t file, uint64_t offset, const char *bytes, size_t length) {
    int zeros = length && !bytes[0] && !memcmp(bytes, bytes + 1, length - 1);
    note(zeros ? 'Z' : 'W', file, offset, length, NULL, NULL, zeros ? NULL : bytes);
}

ssize_t write(int fd, const void *bytes, size_t length) {
    REAL(ssize_t, "write", int, const void *, size_t);
    char room[PATH_MAX];
    struct stat about;
    if (!file_of(fd, &about, room))
        return real(fd, bytes, length);
    enter();
    ssize_t written = real(fd, bytes, length);
    if (written > 0)
        wrote(about.st_ino, lseek(fd, 0, SEEK_CUR) - written, bytes, written);
    leave();
    return written;
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    REAL(ssize_t, "writev", int, const struct iovec *, int);
    char room[PATH_MAX];
    struct stat about;
    if (!file_of(fd, &about, room))
        return real(fd, parts, count);
    enter();
    ssize_t written = real(fd, parts, count);
    off_t at = written > 0 ? lseek(fd, 0, SEEK_CUR) - written : 0;
    for (ssize_t left = written; left > 0; parts++) {
        ssize_t length = left < (ssize_t)parts->iov_len ? left : (ssize_t)parts->iov_len;
        if (length)
            wrote(about.st_ino, at, parts->iov_base, length);
        at += length;
        left -= length;
    }
    leave();
    return written;
}

#define PWRITE(name, offset_type)                                                                  \
    ssize_t name(int fd, const void *bytes, size_t length, offset_type offset) {                   \
        REAL(ssize_t, #name, int, const void *, size_t, offset_type);                              \
        char room[PATH_MAX];                                                                       \
        struct stat about;                                                                         \
        if (!file_of(fd, &about, room))                                                            \
            return real(fd, bytes, length, offset);                                                \
        enter();                                                                                   \
        ssize_t written = real(fd, bytes, length, offset);                                         \
        if (written > 0)                                                                           \
            wrote(about.st_ino, offset, bytes, written);                                           \
        leave();                                                                                   \
        return written;                                                                            \
    }
PWRITE(pwrite, off_t)
PWRITE(pwrite64, off64_t)

#define FTRUNCATE(name, offset_type)                                                               \
    int name(int fd, offset_type length) {                                                         \
        REAL(int, #name, int, offset_type);                                                        \
        char room[PATH_MAX];                                                                       \
        struct stat about;                                                                         \
        if (!file_of(fd, &about, room))                                                            \
            return real(fd, length);                                                               \
        enter();                                                                                   \
        int answer = real(fd, length);                                                             \
        if (!answer)                                                                               \
            note('L', about.st_ino, length, 0, NULL, NULL, NULL);                                  \
        leave();                                                                                   \
        return answer;                                                                             \
    }
FTRUNCATE(ftruncate, off_t)
FTRUNCATE(ftruncate64, off64_t)

#define SYNC(name)                                                                                 \
    int name(int fd) {                                                                             \
        REAL(int, #name, int);                                                                     \
        char room[PATH_MAX];                                                                       \
        struct stat about;                                                                         \
        const char *file = file_of(fd, &about, room);                                              \
        if (!file)                                                                                 \
            return real(fd);                                                                       \
        enter();                                                                                   \
        int answer = real(fd);                                                                     \
        if (!answer && S_ISDIR(about.st_mode))                                                     \
            note('D', 0, 0, 0, file, NULL, NULL);                                                  \
        else if (!answer)                                                                          \
            note('S', about.st_ino, 0, 0, NULL, NULL, NULL);                                       \
        leave();                                                                                   \
        return answer;                                                                             \
    }
SYNC(fsync)
SYNC(fdatasync)

int rename(const char *from, const char *to) {
    REAL(int, "rename", const char *, const char *);
    char room[PATH_MAX], other[PATH_MAX];
    const char *name = below(AT_FDCWD, from, room), *second = below(AT_FDCWD, to, other);
    if (!name || !second)
        return real(from, to);
    enter();
    int answer = real(from, to);
    if (!answer)
        note('R', 0, 0, 0, name, second, NULL);
    leave();
    return answer;
}

int linkat(int from_dir, const char *from, int dir, const char *to, int flags) {
    REAL(int, "linkat", int, const char *, int, const char *, int);
    char room[PATH_MAX];
    const char *name = below(dir, to, room);
    if (!name)
        return real(from_dir, from, dir, to, flags);
    enter();
    int answer = real(from_dir, from, dir, to, flags);
    struct stat about;
    if (!answer && !fstatat(dir, to, &about, AT_SYMLINK_NOFOLLOW))
        note('H', about.st_ino, 0, 0, name, NULL, NULL);
    leave();
    return answer;
}

int link(const char *from, const char *to) { return linkat(AT_FDCWD, from, AT_FDCWD, to, 0); }

int unlinkat(int dir, const char *path, int flags) {
    REAL(int, "unlinkat", int, const char *, int);
    char room[PATH_MAX];
    const char *name = below(dir, path, room);
    if (!name)
        return real(dir, path, flags);
    enter();
    int answer = real(dir, path, flags);
    if (!answer)
        note('U', 0, 0, 0, name, NULL, NULL);
    leave();
    return answer;
}

int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }
int rmdir(const char *path) { return unlinkat(AT_FDCWD, path, AT_REMOVEDIR); }

int mkdir(const char *path, mode_t mode) {
    REAL(int, "mkdir", const char *, mode_t);
    char room[PATH_MAX];
    const char *name = below(AT_FDCWD, path, room);
    if (!name)
        return real(path, mode);
    enter();
    int answer = real(path, mode);
    if (!answer)
        note('M', 0, 0, 0, name, NULL, NULL);
    leave();
    return answer;
}

/* Nothing uses these on files of the folder so far: whoever begins to is told to add them here. */
#define UNKNOWN(name, result, fd, parameters, arguments)                                           \
    result name parameters {                                                                       \
        static result(*real) parameters;                                                           \
        if (!real)                                                                                 \
            real = (result(*) parameters)dlsym(RTLD_NEXT, #name);                                  \
        char room[PATH_MAX];                                                                       \
        struct stat about;                                                                         \
        if (file_of(fd, &about, room)) {                                                           \
            errno = ENOSYS;                                                                        \
            give_up(#name);                                                                        \
        }                                                                                          \
        return real arguments;                                                                     \
    }
UNKNOWN(copy_file_range, ssize_t, to, (int from, off64_t *a, int to, off64_t *b, size_t n, unsigned f),
        (from, a, to, b, n, f))
UNKNOWN(sendfile, ssize_t, to, (int to, int from, off_t *at, size_t n), (to, from, at, n))
UNKNOWN(sendfile64, ssize_t, to, (int to, int from, off64_t *at, size_t n), (to, from, at, n))
UNKNOWN(fallocate, int, fd, (int fd, int mode, off_t at, off_t n), (fd, mode, at, n))
UNKNOWN(fallocate64, int, fd, (int fd, int mode, off64_t at, off64_t n), (fd, mode, at, n))
UNKNOWN(posix_fallocate, int, fd, (int fd, off_t at, off_t n), (fd, at, n))
UNKNOWN(posix_fallocate64, int, fd, (int fd, off64_t at, off64_t n), (fd, at, n))
UNKNOWN(pwritev, ssize_t, fd, (int fd, const struct iovec *v, int n, off_t at), (fd, v, n, at))
UNKNOWN(pwritev64, ssize_t, fd, (int fd, const struct iovec *v, int n, off64_t at), (fd, v, n, at))
