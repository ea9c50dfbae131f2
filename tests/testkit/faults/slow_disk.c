// slow_disk CONTROL syncs|writes PROGRAM ARGUMENTS...
//
// Becomes the program, and delays its syncs as the file CONTROL says. With `writes`, it can also delay writes to regular files,
// which slows down every write a little. A seccomp filter hands these system calls to a child process. A preloaded library
// would miss the calls of rustix and of Go programs such as etcd.

#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The control file has one of these for syncs, then one for writes.
struct delay {
    uint64_t min_ms, max_ms, delayed_calls;
};

struct call {
    uint64_t id;
    double since_ms;
    // Where the delay lies between the minimum and the maximum, 0 to 1.
    double share;
    volatile struct delay *delay;
};

// More than a process has threads.
enum { CALLS_MAX = 1024 };

static void require(int condition, const char *what) {
    if (!condition) {
        perror(what);
        exit(1);
    }
}

static double now_ms(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e3 + time.tv_nsec / 1e6;
}

#define NOTIFY(number) \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, number, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF)
#define ALLOW BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)
#define LOAD_NUMBER BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr))

static int install_filter(int with_writes) {
    struct sock_filter syncs[] = {LOAD_NUMBER, NOTIFY(SYS_fsync), NOTIFY(SYS_fdatasync), ALLOW};
    struct sock_filter all[] = {
        LOAD_NUMBER, NOTIFY(SYS_fsync), NOTIFY(SYS_fdatasync), NOTIFY(SYS_write), NOTIFY(SYS_pwrite64), ALLOW,
    };
    struct sock_fprog program = {(with_writes ? sizeof all : sizeof syncs) / sizeof *all, with_writes ? all : syncs};
    require(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0, "slow_disk: prctl");
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
    require(listener >= 0, "slow_disk: seccomp");
    return listener;
}

static int is_on_regular_file(const struct seccomp_notif *request) {
    char path[64];
    struct stat file;
    snprintf(path, sizeof path, "/proc/%u/fd/%d", request->pid, (int)request->data.args[0]);
    return stat(path, &file) == 0 && S_ISREG(file.st_mode);
}

// Fails only if the caller has ended, or if a signal has interrupted it. Then it calls again.
static void resume(int listener, uint64_t id) {
    struct seccomp_notif_resp response = {.id = id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
}

// The filter applies to this process too, so it must not write or sync.
static void supervise(int listener, volatile struct delay *control) {
    static struct call calls[CALLS_MAX];
    double pause_ms = 0;
    for (int count = 0;;) {
        struct pollfd ready = {listener, count < CALLS_MAX ? POLLIN : 0, 0};
        struct seccomp_notif request = {0};
        struct timespec pause = {0, pause_ms * 1e6};
        if (ppoll(&ready, 1, count ? &pause : NULL, NULL) > 0 && ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &request) == 0) {
            int is_write = request.data.nr == SYS_write || request.data.nr == SYS_pwrite64;
            volatile struct delay *delay = &control[is_write];
            if (delay->max_ms && (!is_write || is_on_regular_file(&request))) {
                delay->delayed_calls++;
                calls[count++] = (struct call){request.id, now_ms(), drand48(), delay};
            } else {
                resume(listener, request.id);
            }
        }
        // Reads the delay again each time, so that a hung call returns when the fault ends.
        pause_ms = 5;
        for (int at = count - 1; at >= 0; at--) {
            double min = calls[at].delay->min_ms, max = calls[at].delay->max_ms;
            double left_ms = calls[at].since_ms + min + calls[at].share * (max - min) - now_ms();
            if (left_ms <= 0) {
                resume(listener, calls[at].id);
                calls[at] = calls[--count];
            } else if (left_ms < pause_ms) {
                pause_ms = left_ms;
            }
        }
    }
}

int main(int count, char **words) {
    require(count > 3, "slow_disk: arguments");
    int file = open(words[1], O_RDWR | O_CLOEXEC);
    struct delay *control = mmap(NULL, 2 * sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    require(control != MAP_FAILED, words[1]);
    int listener = install_filter(strcmp(words[2], "writes") == 0);
    pid_t supervisor = fork();
    if (supervisor == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        srand48(getpid());
        supervise(listener, control);
    }
    close(listener);
    require(supervisor > 0, "slow_disk: fork");
    execvp(words[3], words + 3);
    require(0, words[3]);
}
