/* A library for LD_PRELOAD that moves all clocks of a process forward. clock.rs compiles and controls it.
 *
 * All processes map the file SBC_CLOCK_FILE, so they see each jump at the same moment. The kernel's clocks do not
 * move, so the library also converts the deadlines that go to the kernel, and the file times that come from it. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS INT64_C(1000000000)
/* A jump wakes no thread, so a thread that waits reads the clock again after this time. */
#define SLICE_MS 500
#define SLICE_NS (SLICE_MS * INT64_C(1000000))

/* The layout of the file. The test appends a jump, and then raises the count. */
static const struct {
    _Atomic int64_t count;
    struct {
        int64_t real_ns; /* the kernel's wall clock at the jump */
        int64_t offset_s; /* the sum of all jumps so far */
    } jumps[];
} *shared;

/* The C library's version of a function. */
#define NEXT(name) ({ \
    static __typeof__(&name) next; \
    if (!next) next = dlsym(RTLD_NEXT, #name); \
    next; \
})

static int64_t jump_count(void) { return shared ? atomic_load(&shared->count) : 0; }

static int64_t to_ns(const struct timespec *time) {
    return time->tv_sec < INT64_MAX / SECOND_NS / 2 ? time->tv_sec * SECOND_NS + time->tv_nsec : INT64_MAX / 2;
}

static int shifted_time(clockid_t clock, struct timespec *time) {
    int result = NEXT(clock_gettime)(clock, time);
    int is_cpu_time = clock < 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID;
    int64_t count = jump_count();
    if (result == 0 && !is_cpu_time && count > 0) time->tv_sec += shared->jumps[count - 1].offset_s;
    return result;
}

int clock_gettime(clockid_t clock, struct timespec *time) { return shifted_time(clock, time); }

static int64_t now_ns(clockid_t clock) {
    struct timespec now;
    shifted_time(clock, &now);
    return to_ns(&now);
}

/* The next part of a wait that ends at a shifted time; zero once that time has come. */
static int64_t slice_ns(clockid_t clock, int64_t deadline_ns) {
    int64_t left_ns = deadline_ns - now_ns(clock);
    return left_ns < 0 ? 0 : left_ns < SLICE_NS ? left_ns : SLICE_NS;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    (void)left;
    int64_t deadline_ns = to_ns(time) + (flags & TIMER_ABSTIME ? 0 : now_ns(clock));
    for (struct timespec slice = {0}; (slice.tv_nsec = slice_ns(clock, deadline_ns)) > 0;)
        NEXT(clock_nanosleep)(clock, 0, &slice, NULL);
    return 0;
}

int nanosleep(const struct timespec *time, struct timespec *left) {
    return clock_nanosleep(CLOCK_MONOTONIC, 0, time, left);
}

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int timeout_ms) {
    return NEXT(epoll_wait)(epoll, events, events_max, timeout_ms > SLICE_MS ? SLICE_MS : timeout_ms);
}

/* Rust's locks and channels wait on a futex through this function. */
long syscall(long number, ...) {
    long arg[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) arg[i] = va_arg(list, long);
    va_end(list);
    int command = arg[1] & FUTEX_CMD_MASK;
    if (number != SYS_futex || (command != FUTEX_WAIT && command != FUTEX_WAIT_BITSET) || !arg[3])
        return NEXT(syscall)(number, arg[0], arg[1], arg[2], arg[3], arg[4], arg[5]);

    /* futex(2): the timeout of FUTEX_WAIT is relative, and the timeout of FUTEX_WAIT_BITSET is absolute. */
    clockid_t clock = arg[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC;
    int64_t deadline_ns = to_ns((const struct timespec *)arg[3]) + (command == FUTEX_WAIT ? now_ns(clock) : 0);
    for (;;) {
        struct timespec slice = {0, slice_ns(clock, deadline_ns)};
        long result = NEXT(syscall)(number, arg[0], FUTEX_WAIT | (arg[1] & FUTEX_PRIVATE_FLAG), arg[2], &slice);
        if (result != -1 || errno != ETIMEDOUT || slice.tv_nsec == 0) return result;
    }
}

/* Adds the offset that was in force when the kernel stamped a file. */
static void shift_stamp(struct statx_timestamp *stamp) {
    struct timespec real;
    NEXT(clock_gettime)(CLOCK_REALTIME, &real);
    /* A time in the kernel's future was set by a process, from its shifted clock. */
    if (stamp->tv_sec > real.tv_sec) return;
    int64_t count = jump_count();
    while (count > 0 && shared->jumps[count - 1].real_ns > stamp->tv_sec * SECOND_NS + stamp->tv_nsec) count--;
    if (count > 0) stamp->tv_sec += shared->jumps[count - 1].offset_s;
}

int statx(int folder, const char *path, int flags, unsigned mask, struct statx *file) {
    int result = NEXT(statx)(folder, path, flags, mask, file);
    if (result != 0) return result;
    shift_stamp(&file->stx_mtime);
    shift_stamp(&file->stx_ctime);
    shift_stamp(&file->stx_btime);
    return 0;
}

/* Go programs such as Pebble bypass the C library: they look up clock_gettime in the vDSO that their auxiliary vector
 * names. Returns a copy of the vDSO whose symbols lead to the original, except for that function. */
static uintptr_t vdso_with_shifted_time(const ElfW(Ehdr) *vdso) {
    size_t bytes = vdso->e_shoff + vdso->e_shnum * sizeof(ElfW(Shdr));
    char *copy = memcpy(malloc(bytes), vdso, bytes);
    const ElfW(Shdr) *sections = (const void *)(copy + vdso->e_shoff);
    for (const ElfW(Shdr) *section = sections; section < sections + vdso->e_shnum; section++) {
        if (section->sh_type != SHT_DYNSYM) continue;
        const char *names = copy + sections[section->sh_link].sh_offset;
        ElfW(Sym) *symbols = (void *)(copy + section->sh_offset);
        for (size_t i = 0; i < section->sh_size / sizeof *symbols; i++) {
            int is_clock = strstr(names + symbols[i].st_name, "clock_gettime") != NULL;
            uintptr_t target = is_clock ? (uintptr_t)shifted_time : (uintptr_t)vdso + symbols[i].st_value;
            symbols[i].st_value = target - (uintptr_t)copy;
        }
    }
    return (uintptr_t)copy;
}

__attribute__((constructor)) static void begin(int count, char **arguments, char **variables) {
    (void)count, (void)arguments;
    const char *path = getenv("SBC_CLOCK_FILE");
    int file = path ? open(path, O_RDONLY) : -1;
    void *mapped = mmap(NULL, lseek(file, 0, SEEK_END), PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    shared = mapped;
    /* The first call looks up the C library's function, which must not happen on a stack of Go. */
    now_ns(CLOCK_REALTIME);
    if (!getenv("SBC_CLOCK_VDSO")) return;

    /* The auxiliary vector follows the environment. */
    while (*variables) variables++;
    for (ElfW(auxv_t) *entry = (void *)(variables + 1); entry->a_type != AT_NULL; entry++)
        if (entry->a_type == AT_SYSINFO_EHDR)
            entry->a_un.a_val = vdso_with_shifted_time((const void *)entry->a_un.a_val);
}
