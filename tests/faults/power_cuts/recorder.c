/* Records what programs do to the files under $CUT_FOLDER, in one order for all processes. See recording.py.
 *
 * Each record in $CUT_TRACE is four 64-bit numbers (kind, inode, number, length), and then `length` bytes:
 *   W  a write at the offset `number`     T  a truncation to `number` bytes
 *   S  a sync, which covers the first `number` bytes of the trace; with the inode 0, of all files
 *   N  all names under the folder, after a call that may have changed them
 * A process whose environment has CUT_KILL is killed in place of its next sync of a file.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static const char *folder, *trace_path;
static char names[1 << 16], *names_end; /* Used only while the trace is locked. */

__attribute__((constructor)) static void start(void) {
    folder = getenv("CUT_FOLDER");
    trace_path = getenv("CUT_TRACE");
}

/* The inode of a descriptor under the folder, or else 0. */
static ino_t watched(int fd) {
    char link[32], path[4096] = "";
    struct stat status;
    sprintf(link, "/proc/self/fd/%d", fd);
    if (!folder || readlink(link, path, sizeof path - 1) < 0 || strncmp(path, folder, strlen(folder))) return 0;
    return fstat(fd, &status) ? 0 : status.st_ino;
}

static int lock(void) {
    int trace = syscall(SYS_openat, AT_FDCWD, trace_path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (trace < 0) abort();
    while (flock(trace, LOCK_EX)) {}
    return trace;
}

static void unlock(int trace) {
    flock(trace, LOCK_UN); /* A fork may share the descriptor. */
    close(trace);
}

static void record(int trace, char kind, ino_t inode, int64_t number, const void *data, size_t length) {
    int64_t head[] = {kind, inode, number, length};
    struct iovec parts[] = {{head, sizeof head}, {(void *)data, length}};
    if (writev(trace, parts, 2) != (ssize_t)(sizeof head + length)) abort();
}

static int add_name(const char *path, const struct stat *status, int type, struct FTW *place) {
    if (names_end + strlen(path) + 32 > names + sizeof names) abort();
    names_end += sprintf(names_end, "%lu .%s%s\n", status->st_ino, path + strlen(folder), type == FTW_D ? "/" : "");
    return 0;
}

static void record_names(int trace) {
    names_end = names;
    nftw(folder, add_name, 4, FTW_PHYS);
    record(trace, 'N', 0, 0, names, names_end - names);
}

/* The body of a wrapper: if `matters`, the call and its record are one step for all processes. */
#define RECORDED(matters, call, recording) \
    if (!(matters)) return call;           \
    int trace = lock();                    \
    long result = call, error = errno;     \
    if (result >= 0) { recording; }        \
    unlock(trace);                         \
    errno = error;                         \
    return result;

#define WRITES(name, parameters, arguments, offset) ssize_t name parameters { \
    ino_t inode = watched(fd);                                                \
    RECORDED(inode, REAL(name) arguments, record(trace, 'W', inode, offset, data, result)) }
WRITES(write, (int fd, const void *data, size_t size), (fd, data, size), lseek(fd, 0, SEEK_CUR) - result)
WRITES(pwrite, (int fd, const void *data, size_t size, off_t at), (fd, data, size, at), at)
WRITES(pwrite64, (int fd, const void *data, size_t size, off_t at), (fd, data, size, at), at)

#define TRUNCATES(name) int name(int fd, off_t size) { \
    ino_t inode = watched(fd);                         \
    RECORDED(inode, REAL(name)(fd, size), record(trace, 'T', inode, size, NULL, 0)) }
TRUNCATES(ftruncate)
TRUNCATES(ftruncate64)

#define NAMES(name, parameters, arguments) int name parameters { RECORDED(folder, REAL(name) arguments, record_names(trace)) }
NAMES(mkdir, (const char *a, mode_t mode), (a, mode))
NAMES(unlink, (const char *a), (a))
NAMES(unlinkat, (int at, const char *a, int flags), (at, a, flags))
NAMES(link, (const char *a, const char *b), (a, b))
NAMES(linkat, (int at, const char *a, int bt, const char *b, int flags), (at, a, bt, b, flags))
NAMES(rename, (const char *a, const char *b), (a, b))
NAMES(renameat, (int at, const char *a, int bt, const char *b), (at, a, bt, b))
NAMES(renameat2, (int at, const char *a, int bt, const char *b, unsigned flags), (at, a, bt, b, flags))

#define OPENS(name, parameters, arguments) int name parameters {                               \
    va_list rest;                                                                              \
    va_start(rest, flags);                                                                     \
    int mode = va_arg(rest, int);                                                              \
    va_end(rest);                                                                              \
    RECORDED(folder && flags & (O_CREAT | O_TRUNC), REAL(name) arguments, record_names(trace); \
             if (flags & O_TRUNC && watched(result)) record(trace, 'T', watched(result), 0, NULL, 0)) }
OPENS(open, (const char *path, int flags, ...), (path, flags, mode))
OPENS(open64, (const char *path, int flags, ...), (path, flags, mode))
OPENS(openat, (int at, const char *path, int flags, ...), (at, path, flags, mode))

int fsync(int fd) {
    struct stat before, file;
    ino_t inode = watched(fd);
    if (!inode) return REAL(fsync)(fd);
    if (getenv("CUT_KILL") && !fstat(fd, &file) && S_ISREG(file.st_mode)) {
        lock(); /* No other thread may die between a write and its record. */
        raise(SIGKILL);
    }
    stat(trace_path, &before);
    usleep(2000); /* A slow disk: commits form groups, and a call that returns too early is seen to. */
    RECORDED(1, 0, record(trace, 'S', inode, before.st_size, NULL, 0))
}

int fdatasync(int fd) { return fsync(fd); }

void sync(void) {
    int trace = lock();
    record(trace, 'S', 0, lseek(trace, 0, SEEK_END), NULL, 0);
    unlock(trace);
}

/* `cp` then falls back on `write`. */
ssize_t copy_file_range(int from, off64_t *at, int to, off64_t *to_at, size_t size, unsigned flags) {
    errno = ENOSYS;
    return -1;
}

/* Nor may `cp` share blocks between files, as it would on Btrfs and XFS. */
int ioctl(int fd, unsigned long request, ...) {
    va_list rest;
    va_start(rest, request);
    void *argument = va_arg(rest, void *);
    va_end(rest);
    if (!watched(fd)) return REAL(ioctl)(fd, request, argument);
    errno = ENOTTY;
    return -1;
}
