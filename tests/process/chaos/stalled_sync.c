// Preloaded into a process, this stalls fsync and fdatasync while the file $FAULT_CONTROL/PID exists. A stalled call
// appends a byte to that file. If PID.files is a link to a directory, writes to the files in there stall too. If
// PID.flushes exists, only the syncs of RocksDB's own threads and of its manifest stall.

#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_until_allowed(void) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%d", getenv("FAULT_CONTROL"), getpid());
    int control = open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (control >= 0) {
        if (syscall(SYS_write, control, "x", 1) != 1) {
            abort();
        }
        close(control);
    }
    while (access(path, F_OK) == 0) {
        usleep(1000);
    }
}

static int is_in_stalled_directory(int file) {
    char link[PATH_MAX], directory[PATH_MAX], path[PATH_MAX];
    snprintf(link, sizeof link, "%s/%d.files", getenv("FAULT_CONTROL"), getpid());
    ssize_t length = readlink(link, directory, sizeof directory);
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return length > 0 && readlink(link, path, sizeof path) > length && memcmp(path, directory, (size_t)length) == 0;
}

static void wait_before_sync(int file) {
    char link[PATH_MAX], path[PATH_MAX] = "", thread[16] = "";
    prctl(PR_GET_NAME, thread);
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    int is_manifest = readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/MANIFEST-");
    snprintf(link, sizeof link, "%s/%d.flushes", getenv("FAULT_CONTROL"), getpid());
    // At its first new WAL file, RocksDB syncs the manifest once within the write.
    static int manifest_syncs;
    if (access(link, F_OK) != 0 || strstr(thread, "rocksdb:") || (is_manifest && manifest_syncs++ > 0)) {
        wait_until_allowed();
    }
}

int fsync(int file) {
    wait_before_sync(file);
    return (int)syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_before_sync(file);
    return (int)syscall(SYS_fdatasync, file);
}

ssize_t write(int file, const void *bytes, size_t count) {
    if (is_in_stalled_directory(file)) {
        wait_until_allowed();
    }
    return syscall(SYS_write, file, bytes, count);
}
