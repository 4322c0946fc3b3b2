// A library for LD_PRELOAD that delays each fsync and fdatasync by DELAY_NS, while the file that SLOW_DISK_LOG names
// exists. For each delayed call, it appends the process id and the call's duration in nanoseconds to that file.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static int flush(long system_call, int fd) {
    const char *log_path = getenv("SLOW_DISK_LOG");
    int log_fd = log_path ? open(log_path, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
    if (log_fd < 0) {
        return syscall(system_call, fd);
    }
    long long started = now_ns();
    int result = syscall(system_call, fd);
    int flush_errno = errno;
    struct timespec remaining = {.tv_nsec = DELAY_NS};
    while (nanosleep(&remaining, &remaining) < 0 && errno == EINTR) {
    }
    dprintf(log_fd, "%d %lld\n", getpid(), now_ns() - started);
    close(log_fd);
    errno = flush_errno;
    return result;
}

int fsync(int fd) { return flush(SYS_fsync, fd); }

int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }
