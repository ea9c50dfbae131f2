// Preloaded into a process, this stalls fsync and fdatasync while the file $FAULT_CONTROL/PID exists. A stalled call
// appends a byte to that file.

#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_when_allowed(long call, int file) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%d", getenv("FAULT_CONTROL"), getpid());
    int control = open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (control >= 0) {
        if (write(control, "x", 1) != 1) {
            abort();
        }
        close(control);
    }
    while (access(path, F_OK) == 0) {
        usleep(1000);
    }
    return (int)syscall(call, file);
}

int fsync(int file) { return sync_when_allowed(SYS_fsync, file); }

int fdatasync(int file) { return sync_when_allowed(SYS_fdatasync, file); }
