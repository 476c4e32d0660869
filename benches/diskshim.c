// Preloaded into PostgreSQL, this makes its files as slow as those on a disk with limited IOPS and
// bandwidth. All processes share one queue. Each access books its cost there, and waits for its
// turn. The files themselves should be in memory, and are never flushed.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_SECOND 1000000000L
#define FILES 4096
#define REQUEST_BYTES (256 * 1024)
#define REAL(name) static __typeof__(name) *real; if (!real) real = dlsym(RTLD_NEXT, #name)

enum direction { READ, WRITE };

// The contents of DISKSHIM_FILE, which `Disk` in disk.py writes. All zeros switch the limits off.
static struct {
    int64_t ns_per_operation, ns_per_megabyte, latency_ns;
    _Atomic int64_t busy_ns, free_at;
} *disk;

// Where this process's last read and last write of each file ended.
static off_t end_of_last[2][FILES];
// When the disk gets to this process's last access.
static int64_t turn;

__attribute__((constructor)) static void map_disk(void) {
    int file = open(getenv("DISKSHIM_FILE"), O_RDWR);
    disk = mmap(NULL, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (disk == MAP_FAILED) abort();
    close(file);
}

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * NS_PER_SECOND + time.tv_nsec;
}

static void sleep_until(int64_t ns) {
    struct timespec time = {ns / NS_PER_SECOND, ns % NS_PER_SECOND};
    while (now() < ns && clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL) == EINTR) {}
}

// Reserves the disk for `cost` nanoseconds, and returns when that time begins.
static int64_t book(int64_t cost) {
    int64_t arrival = now(), free_at = disk->free_at, start;
    do {
        start = free_at > arrival ? free_at : arrival;
    } while (!atomic_compare_exchange_weak(&disk->free_at, &free_at, start + cost));
    disk->busy_ns += cost;
    return start;
}

// Read-ahead and merged writes turn sequential accesses into large requests. They therefore cost
// only their bytes, and wait only once for each request. A random read also waits for the answer.
static ssize_t charge(enum direction direction, int file, off_t offset, ssize_t bytes) {
    if (bytes <= 0 || !disk->ns_per_operation) return bytes;

    off_t *end = &end_of_last[direction][file % FILES];
    int is_random = offset != *end;
    *end = offset + bytes;

    int64_t cost = bytes * disk->ns_per_megabyte / 1000000;
    if (is_random && cost < disk->ns_per_operation) cost = disk->ns_per_operation;
    turn = book(cost);
    if (is_random) {
        sleep_until(turn + (direction == READ ? disk->latency_ns : 0));
    } else if (offset / REQUEST_BYTES != *end / REQUEST_BYTES) {
        sleep_until(turn);
    }
    return bytes;
}

ssize_t pread(int file, void *buffer, size_t size, off_t offset) {
    REAL(pread);
    return charge(READ, file, offset, real(file, buffer, size, offset));
}

ssize_t preadv(int file, const struct iovec *buffers, int count, off_t offset) {
    REAL(preadv);
    return charge(READ, file, offset, real(file, buffers, count, offset));
}

ssize_t pwrite(int file, const void *buffer, size_t size, off_t offset) {
    REAL(pwrite);
    return charge(WRITE, file, offset, real(file, buffer, size, offset));
}

ssize_t pwritev(int file, const struct iovec *buffers, int count, off_t offset) {
    REAL(pwritev);
    return charge(WRITE, file, offset, real(file, buffers, count, offset));
}

// The writes have already been charged, so a flush only waits for them and for the disk's answer.
int fdatasync(int file) {
    (void)file;
    sleep_until(turn);
    sleep_until(now() + disk->latency_ns);
    return 0;
}

int fsync(int file) {
    return fdatasync(file);
}
