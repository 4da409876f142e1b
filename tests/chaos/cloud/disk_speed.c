/* A library for LD_PRELOAD that delays fsync and fdatasync. disk_speed.py controls it. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000LL
#define BLOCK_BYTES 512

/* Shared by all processes of a host. The layout is that of _Shared in disk_speed.py. */
struct shared {
    _Atomic int64_t sync_ns;
    _Atomic int64_t bytes_per_s;
    _Atomic int64_t idle_at_ns;
};

static struct shared *disk;
static int64_t charged_bytes;
static pthread_mutex_t charging = PTHREAD_MUTEX_INITIALIZER;

static int64_t written_bytes(void) {
    struct rusage usage;
    getrusage(RUSAGE_SELF, &usage);
    return (int64_t)usage.ru_oublock * BLOCK_BYTES;
}

static void start_counting(void) {
    pthread_mutex_init(&charging, NULL);
    charged_bytes = written_bytes();
}

__attribute__((constructor)) static void attach(void) {
    const char *path = getenv("DISK_SPEED_FILE");
    int descriptor = path ? open(path, O_RDWR) : -1;
    disk = mmap(NULL, sizeof(struct shared), PROT_READ | PROT_WRITE, MAP_SHARED, descriptor, 0);
    if (disk == MAP_FAILED) {
        perror("cannot map DISK_SPEED_FILE");
        _exit(1);
    }
    close(descriptor);
    start_counting();
    pthread_atfork(NULL, NULL, start_counting);
}

/* Returns what this process has written, to any file, since the previous call. */
static int64_t take_new_bytes(void) {
    pthread_mutex_lock(&charging);
    int64_t new_bytes = written_bytes() - charged_bytes;
    charged_bytes += new_bytes;
    pthread_mutex_unlock(&charging);
    return new_bytes;
}

/* Queues the bytes behind the host's earlier ones, and returns when the disk will have them. */
static int64_t transfer(int64_t size_bytes, int64_t now_ns) {
    int64_t bytes_per_s = disk->bytes_per_s;
    if (bytes_per_s == 0)
        return now_ns;
    int64_t duration_ns = (double)size_bytes / bytes_per_s * NS_PER_S;
    int64_t idle_at_ns = disk->idle_at_ns;
    int64_t end_ns;
    do {
        int64_t start_ns = idle_at_ns > now_ns ? idle_at_ns : now_ns;
        end_ns = start_ns + duration_ns;
    } while (!atomic_compare_exchange_weak(&disk->idle_at_ns, &idle_at_ns, end_ns));
    return end_ns;
}

static void wait_for_disk(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    int64_t now_ns = now.tv_sec * NS_PER_S + now.tv_nsec;
    int64_t end_ns = transfer(take_new_bytes(), now_ns) + disk->sync_ns;
    if (end_ns == now_ns)
        return;
    struct timespec end = {.tv_sec = end_ns / NS_PER_S, .tv_nsec = end_ns % NS_PER_S};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL) == EINTR)
        continue;
}

int fsync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fdatasync, descriptor);
}
