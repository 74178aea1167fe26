/* Preloaded into a measured process, this makes each sync of a file take DELAY_NANOSECONDS longer. */

#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int sync_slowly(long call, int file) {
    struct timespec left = {DELAY_NANOSECONDS / 1000000000, DELAY_NANOSECONDS % 1000000000};
    while (nanosleep(&left, &left) == -1 && errno == EINTR) {
    }
    return syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
