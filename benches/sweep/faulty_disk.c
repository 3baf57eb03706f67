// Usage: faulty_disk PROGRAM ARGUMENTS...
//
// Runs a program under the same process ID. Once the file `disk-PID` contains two numbers, each sync of the program
// waits for the first (in ms), and then fails with the second as errno, unless that is 0. A pwrite with O_DSYNC counts
// as a sync. This uses seccomp (Linux 5.5), because LD_PRELOAD does not reach the system calls of Go.

#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define CONCURRENT_CALLS 16
#define INTERCEPT(call) \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF)

static int listener;
static char fault_path[32];

static int is_sync(const struct seccomp_notif *call) {
    if (call->data.nr != SYS_pwrite64) return 1;
    char path[64];
    snprintf(path, sizeof path, "/proc/%u/fdinfo/%d", call->pid, (int)call->data.args[0]);
    FILE *info = fopen(path, "r");
    if (!info) return 0;
    unsigned flags;
    int found = fscanf(info, "pos: %*s flags: %o", &flags);
    fclose(info);
    return found == 1 && (flags & O_DSYNC);
}

static void *serve(void *unused) {
    static pthread_mutex_t receiving = PTHREAD_MUTEX_INITIALIZER;
    for (;;) {
        struct seccomp_notif call = {0};
        pthread_mutex_lock(&receiving);
        int result = ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call);
        pthread_mutex_unlock(&receiving);
        if (result < 0) continue;
        struct seccomp_notif_resp response = {.id = call.id};
        FILE *fault = fopen(fault_path, "r");
        int delay_ms, error;
        if (fault && fscanf(fault, "%d %d", &delay_ms, &error) == 2 && is_sync(&call)) {
            sleep(delay_ms / 1000);
            usleep(delay_ms % 1000 * 1000);
            response.error = -error;
        }
        if (fault) fclose(fault);
        if (!response.error) response.flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE;
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
    }
    return unused;
}

int main(int argc, char **argv) {
    if (argc < 2) errx(2, "usage: faulty_disk PROGRAM ARGUMENTS...");
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        INTERCEPT(SYS_fsync),
        INTERCEPT(SYS_fdatasync),
        INTERCEPT(SYS_pwrite64),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
    if (listener < 0) err(1, "cannot install the seccomp filter");
    pid_t parent = getpid();
    snprintf(fault_path, sizeof fault_path, "disk-%d", parent);
    pid_t child = fork();
    if (child < 0) err(1, "cannot fork");
    if (child > 0) {
        execvp(argv[1], argv + 1);
        err(1, "cannot run %s", argv[1]);
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) return 0;
    pthread_t thread;
    for (int i = 1; i < CONCURRENT_CALLS; i++) pthread_create(&thread, NULL, serve, NULL);
    serve(NULL);
}
