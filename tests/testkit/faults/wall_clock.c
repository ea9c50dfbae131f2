// Preloaded into a process, this shifts its wall clock by the seconds in the file $FAULT_CONTROL: one native 64-bit number.
//
// libfaketime replaces functions of libc, which Sidelock does not call: rustix calls the vDSO directly. So this file redirects
// the vDSO's clock_gettime, in the private copy that the process gets when it writes there. libc ends up in it too.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int offset_file;

static void require(int condition, const char *what) {
    if (!condition) {
        fprintf(stderr, "wall_clock.c: cannot %s\n", what);
        abort();
    }
}

static int shifted_clock_gettime(clockid_t clock, struct timespec *time) {
    if (syscall(SYS_clock_gettime, clock, time) != 0) {
        return -errno;
    }
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) {
        int64_t seconds;
        require(pread(offset_file, &seconds, sizeof seconds, 0) == sizeof seconds, "read the offset");
        time->tv_sec += seconds;
    }
    return 0;
}

// Overwrites the start of an x86-64 function with `mov rax, target; jmp rax`.
static void redirect(const uint8_t *function, uintptr_t target) {
    // Some kernels export only a `jmp` of five bytes, which leaves no room.
    if (function[0] == 0xe9) {
        int32_t distance;
        memcpy(&distance, function + 1, sizeof distance);
        function += 5 + distance;
    }
    uint8_t code[12] = {0x48, 0xb8};
    memcpy(code + 2, &target, sizeof target);
    code[10] = 0xff;
    code[11] = 0xe0;
    int memory = open("/proc/self/mem", O_WRONLY);
    require(pwrite(memory, code, sizeof code, (off_t)(uintptr_t)function) == sizeof code, "change the vDSO");
    close(memory);
}

__attribute__((constructor)) static void install(void) {
    const char *path = getenv("FAULT_CONTROL");
    offset_file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    require(offset_file >= 0, "open $FAULT_CONTROL");
    void *vdso = dlopen("linux-vdso.so.1", RTLD_LAZY | RTLD_NOLOAD);
    const uint8_t *function = vdso ? dlsym(vdso, "__vdso_clock_gettime") : NULL;
    require(function != NULL, "find the vDSO");
    redirect(function, (uintptr_t)shifted_clock_gettime);
}
