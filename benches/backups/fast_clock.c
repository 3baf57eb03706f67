// Makes the date of a process advance CLOCK_SPEED times as fast, and leaves its timers alone. Load it with LD_PRELOAD.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

#define SECOND_NS 1000000000LL

static int (*real)(clockid_t, struct timespec *);
static long long speed, start_ns;

static long long nanoseconds(const struct timespec *time) { return time->tv_sec * SECOND_NS + time->tv_nsec; }

__attribute__((constructor)) static void start(void) {
    struct timespec now;
    real = dlsym(RTLD_NEXT, "clock_gettime");
    real(CLOCK_REALTIME, &now);
    start_ns = nanoseconds(&now);
    speed = atoll(getenv("CLOCK_SPEED"));
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!real) start();
    int result = real(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        long long fast_ns = start_ns + (nanoseconds(time) - start_ns) * speed;
        *time = (struct timespec){fast_ns / SECOND_NS, fast_ns % SECOND_NS};
    }
    return result;
}
