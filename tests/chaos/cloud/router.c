/* Delays, drops and counts the IPv4 packets between TUN devices. tests/compare/network.py controls it.
 *
 *     router LINKS_FILE DESCRIPTOR...
 *
 * Each descriptor is the device of one host. The first host's address ends in 1, the second one's in 2.
 * The kernel's netem would do the same, but many virtual machines lack it.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <netinet/ip.h>
#include <poll.h>
#include <sched.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000LL
#define HOSTS_MAX 16
#define READS_PER_TURN 64

/* One direction between two hosts. The layout is that of _Link in network.py. */
struct link {
    _Atomic int64_t delay_ns;
    _Atomic int64_t is_cut;
    _Atomic int64_t carried_bytes;
};

struct packet {
    STAILQ_ENTRY(packet) queue;
    int64_t arrival_ns;
    size_t size_bytes;
    char data[];
};

static int host_count;
static struct pollfd devices[HOSTS_MAX];
/* Both are indexed by source * host_count + target. */
static struct link *links;
static STAILQ_HEAD(, packet) in_flight[HOSTS_MAX * HOSTS_MAX];

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * NS_PER_S + now.tv_nsec;
}

static void enqueue(int source, const struct iphdr *header, size_t size_bytes) {
    int target = (int)(ntohl(header->daddr) & 0xff) - 1;
    if (header->version != 4 || target < 0 || target >= host_count)
        return;
    int link = source * host_count + target;
    if (links[link].is_cut)
        return;
    struct packet *packet = malloc(sizeof(struct packet) + size_bytes);
    if (packet == NULL)
        err(1, "cannot hold a packet");
    packet->arrival_ns = now_ns() + links[link].delay_ns;
    packet->size_bytes = size_bytes;
    memcpy(packet->data, header, size_bytes);
    STAILQ_INSERT_TAIL(&in_flight[link], packet, queue);
}

static void receive(int source) {
    static union {
        struct iphdr header;
        char data[IP_MAXPACKET];
    } buffer;
    for (int count = 0; count < READS_PER_TURN; count++) {
        ssize_t size_bytes = read(devices[source].fd, &buffer, sizeof buffer);
        if (size_bytes <= 0)
            return;
        enqueue(source, &buffer.header, size_bytes);
    }
}

/* Delivers the link's packets that are due, and returns the arrival time of the next one. */
static int64_t deliver(int link) {
    int target = link % host_count;
    while (!STAILQ_EMPTY(&in_flight[link])) {
        struct packet *packet = STAILQ_FIRST(&in_flight[link]);
        if (packet->arrival_ns > now_ns())
            return packet->arrival_ns;
        if (write(devices[target].fd, packet->data, packet->size_bytes) > 0)
            links[link].carried_bytes += packet->size_bytes;
        STAILQ_REMOVE_HEAD(&in_flight[link], queue);
        free(packet);
    }
    return INT64_MAX;
}

static void wait_for_packets(int64_t until_ns) {
    int64_t left_ns = until_ns - now_ns();
    if (left_ns < 0)
        left_ns = 0;
    struct timespec timeout = {.tv_sec = left_ns / NS_PER_S, .tv_nsec = left_ns % NS_PER_S};
    ppoll(devices, host_count, &timeout, NULL);
}

static void take_turn(void) {
    int64_t next_ns = now_ns() + NS_PER_S;
    for (int link = 0; link < host_count * host_count; link++) {
        int64_t arrival_ns = deliver(link);
        if (arrival_ns < next_ns)
            next_ns = arrival_ns;
    }
    wait_for_packets(next_ns);
    for (int host = 0; host < host_count; host++) {
        if (devices[host].revents & (POLLERR | POLLNVAL))
            errx(1, "the device of host %d is gone", host);
        if (devices[host].revents & POLLIN)
            receive(host);
    }
}

int main(int argc, char **argv) {
    host_count = argc - 2;
    if (host_count < 2 || host_count > HOSTS_MAX)
        errx(2, "need a file and 2 to %d descriptors", HOSTS_MAX);
    int link_count = host_count * host_count;
    int file = open(argv[1], O_RDWR);
    links = mmap(NULL, link_count * sizeof(struct link), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (links == MAP_FAILED)
        err(1, "cannot map %s", argv[1]);
    for (int link = 0; link < link_count; link++)
        STAILQ_INIT(&in_flight[link]);
    for (int host = 0; host < host_count; host++) {
        devices[host].fd = atoi(argv[2 + host]);
        devices[host].events = POLLIN;
    }
    /* At an ordinary priority, a broker that keeps the cores busy would get longer delays than its peer. */
    struct sched_param lowest = {.sched_priority = 1};
    if (sched_setscheduler(0, SCHED_FIFO, &lowest) != 0)
        warn("delays will grow under load, because real-time priority was refused");
    for (;;)
        take_turn();
}
