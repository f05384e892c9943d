/* The kernel's own cost of containers. Prints the nanoseconds from the first system call until each has executed, and from the first
 * kill until their processes, control groups and links are gone.
 *
 *     floor IMAGE FOLDER COUNT LEVEL [CGROUP...]
 *
 * FOLDER/0, FOLDER/1, ... have the empty directories upper, work and root. Each level adds to the one before:
 *   0  namespaces without the network's, an overlay, /proc
 *   1  the other file systems and the masks that Docker's containers have
 *   2  a network namespace with a veth pair on the bridge `floor`, without addresses
 * Each CGROUP is created, with the number of the container appended, and entered.
 * There is no seccomp filter, no DNS, no log and no record. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/rtnetlink.h>
#include <linux/veth.h>
#include <net/if.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define CHECK(call) do { if ((call) < 0) err(1, #call); } while (0)

enum { MAX_COUNT = 1000, THREADS = 4, LINK_GROUP = 7 };

struct number { struct rtattr head; unsigned value; };

static char *image, **groups;
static int count, level, bridge;
static _Atomic int started;

static long now(void) {
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec * 1000000000L + time.tv_nsec;
}

/* Moves this thread into a new network namespace, with a link to the bridge. */
static void enter_network(int host) {
	struct peer { struct rtattr head; struct ifinfomsg link; struct number pid, tx, rx; };
	struct info { struct rtattr head, kind_head; char kind[4]; struct rtattr data_head; struct peer peer; };
	struct number tx = {{8, IFLA_NUM_TX_QUEUES}, 1}, rx = {{8, IFLA_NUM_RX_QUEUES}, 1};
	struct { struct nlmsghdr head; struct ifinfomsg link; struct number bridge, group, tx, rx; struct info info; } request = {
		{sizeof request, RTM_NEWLINK, NLM_F_REQUEST | NLM_F_CREATE | NLM_F_ACK, 0, 0},
		{.ifi_flags = IFF_UP, .ifi_change = IFF_UP},
		{{8, IFLA_MASTER}, bridge}, {{8, IFLA_GROUP}, LINK_GROUP}, tx, rx,
		{{sizeof(struct info), IFLA_LINKINFO}, {8, IFLA_INFO_KIND}, {'v', 'e', 't', 'h'}, {4 + sizeof(struct peer), IFLA_INFO_DATA},
		 {{sizeof(struct peer), VETH_INFO_PEER}, {0}, {{8, IFLA_NET_NS_PID}, gettid()}, tx, rx}},
	};
	struct { struct nlmsghdr head; struct nlmsgerr body; } answer;
	CHECK(unshare(CLONE_NEWNET));
	CHECK(write(host, &request, sizeof request));
	CHECK(read(host, &answer, sizeof answer));
	if (answer.body.error) errx(1, "the veth pair is refused with %d", answer.body.error);
}

static void mount_defaults(void) {
	const char *fresh[][2] = {{"sys", "sysfs"}, {"dev", "tmpfs"}, {"dev/pts", "devpts"}, {"dev/shm", "tmpfs"}, {"dev/mqueue", "mqueue"}};
	const char *covered[] = {"proc/bus", "proc/fs", "proc/irq", "proc/sys", "proc/sysrq-trigger", "proc/acpi", "proc/interrupts",
	                         "proc/kcore", "proc/keys", "proc/timer_list", "proc/scsi", "sys/firmware"};
	for (size_t at = 0; at < sizeof fresh / sizeof *fresh; at++) {
		mkdir(fresh[at][0], 0755);
		CHECK(mount(fresh[at][1], fresh[at][0], fresh[at][1], 0, NULL));
	}
	/* A kernel may lack some of them. */
	for (size_t at = 0; at < sizeof covered / sizeof *covered; at++) mount(covered[at], covered[at], NULL, MS_BIND, NULL);
}

static void child(int number) {
	char text[4096];
	snprintf(text, sizeof text, "%d", number);
	CHECK(chdir(text));
	for (char **group = groups; *group; group++) {
		snprintf(text, sizeof text, "%s%d/tasks", *group, number);
		int file = open(text, O_WRONLY | O_CLOEXEC);
		/* Version 2 has no such file: there the clone could enter the group at no cost. */
		if (file >= 0) CHECK(write(file, "0", 1));
	}
	snprintf(text, sizeof text, "lowerdir=%s,upperdir=upper,workdir=work", image);
	CHECK(mount(NULL, "/", NULL, MS_PRIVATE | MS_REC, NULL));
	CHECK(mount("overlay", "root", "overlay", 0, text));
	CHECK(chdir("root"));
	CHECK(mount("proc", "proc", "proc", 0, NULL));
	if (level >= 1) mount_defaults();
	CHECK(chroot("."));
	CHECK(execl("/bin/sleep", "sleep", "60", NULL));
}

static void change_groups(int number, int creates) {
	char path[4096];
	for (char **group = groups; *group; group++) {
		snprintf(path, sizeof path, "%s%d", *group, number);
		CHECK(creates ? mkdir(path, 0755) : rmdir(path));
	}
}

static void *start_containers(void *pids) {
	int host = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_ROUTE);
	for (int number; (number = started++) < count;) {
		if (level >= 2) enter_network(host);
		change_groups(number, 1);
		/* It returns when the child has executed. */
		long pid = syscall(SYS_clone, CLONE_VFORK | CLONE_NEWNS | CLONE_NEWPID | CLONE_NEWIPC | CLONE_NEWUTS | SIGCHLD, 0, 0, 0, 0);
		CHECK(pid);
		if (pid == 0) child(number);
		((pid_t *)pids)[number] = pid;
	}
	return NULL;
}

/* One request is faster than the end of their namespaces. It returns long after the links are gone. */
static void *delete_links(void *unused) {
	struct { struct nlmsghdr head; struct ifinfomsg link; struct number group; } request = {
		{sizeof request, RTM_DELLINK, NLM_F_REQUEST, 0, 0}, {0}, {{8, IFLA_GROUP}, LINK_GROUP},
	};
	CHECK(write(socket(AF_NETLINK, SOCK_DGRAM, NETLINK_ROUTE), &request, sizeof request));
	return unused;
}

static void stop_containers(const pid_t *pids) {
	pthread_t thread;
	char name[IF_NAMESIZE];
	for (int number = 0; number < count; number++) CHECK(kill(pids[number], SIGKILL));
	for (int number = 0, status; number < count; number++) {
		CHECK(waitpid(pids[number], &status, 0));
		if (!WIFSIGNALED(status)) errx(1, "container %d has failed", number);
		change_groups(number, 0);
	}
	if (pthread_create(&thread, NULL, delete_links, NULL)) errx(1, "no thread");
	for (int number = 0; number < count; number++) {
		snprintf(name, sizeof name, "veth%d", number);
		while (if_nametoindex(name)) usleep(500);
	}
}

int main(int length, char **arguments) {
	static pid_t pids[MAX_COUNT];
	pthread_t threads[THREADS];
	if (length < 5 || atoi(arguments[3]) > MAX_COUNT) errx(2, "usage: floor IMAGE FOLDER COUNT LEVEL [CGROUP...]");
	image = arguments[1], count = atoi(arguments[3]), level = atoi(arguments[4]), groups = arguments + 5;
	bridge = if_nametoindex("floor");
	int host = open("/proc/self/ns/net", O_RDONLY | O_CLOEXEC), others = count > 1 ? THREADS - 1 : 0;
	CHECK(chdir(arguments[2]));
	long began = now();
	for (int at = 0; at < others; at++)
		if (pthread_create(threads + at, NULL, start_containers, pids)) errx(1, "no thread");
	start_containers(pids);
	for (int at = 0; at < others; at++) pthread_join(threads[at], NULL);
	printf("%ld ", now() - began);
	CHECK(setns(host, CLONE_NEWNET));
	usleep(count * 10000);
	began = now();
	stop_containers(pids);
	printf("%ld\n", now() - began);
}
