/* Syncs fail as long as a file is there that FAILING_SYNCS names, and do not come back as long as one is
   there that HANGING_SYNCS names: to be preloaded. With HANGING_FILE, only paths that contain it hang.
   Each takes 40 ms longer as long as the file that SLOW_SYNCS names is there. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int may_hang(int fd) {
    const char *only = getenv("HANGING_FILE");
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return only == NULL || (readlink(link, path, sizeof path - 1) > 0 && strstr(path, only) != NULL);
}

static int sync_by(long call, int fd) {
    const char *hang = getenv("HANGING_SYNCS");
    while (hang != NULL && access(hang, F_OK) == 0 && may_hang(fd)) {
        usleep(10000);
    }
    const char *slow = getenv("SLOW_SYNCS");
    if (slow != NULL && access(slow, F_OK) == 0) {
        usleep(40000);
    }
    const char *flag = getenv("FAILING_SYNCS");
    if (flag != NULL && access(flag, F_OK) == 0) {
        errno = EIO;
        return -1;
    }
    return (int)syscall(call, fd);
}

int fsync(int fd) { return sync_by(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_by(SYS_fdatasync, fd); }
