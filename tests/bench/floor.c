/* The kernel's own cost of containers. Prints the nanoseconds from the first system call until each has executed, and from the first
 * kill until their processes, control groups and links are gone.
 *
 *     floor IMAGE FOLDER COUNT LEVEL [CGROUP...]
 *
 * FOLDER/0, FOLDER/1, ... have the empty directories upper, work and root. Each level adds to the one before:
 *   0  namespaces without the network's, an overlay, /proc
 *   1  the other file systems and the masks that Docker's containers have
 *   2  their devices with rules, three files in /etc, a view of the control groups, fewer capabilities, a seccomp filter
 *   3  a network namespace with a veth pair on the bridge `floor`, an address and a route
 *   4  the command is `true`: this program waits for it, removes the control groups and prints nothing
 * Each CGROUP is created, with the number of the container appended, and entered.
 * There is no DNS, no log and no record, and nothing is made ahead. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/rtnetlink.h>
#include <linux/seccomp.h>
#include <linux/veth.h>
#include <net/if.h>
#include <net/route.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define CHECK(call) do { if ((call) < 0) err(1, "%s", #call); } while (0)

enum { MAX_COUNT = 1000, THREADS = 4, LINK_GROUP = 7 };
/* Of orch's default filter on x86-64. */
enum { FILTER_LENGTH = 317 };
enum { MOUNTS = 1, CONFINEMENT, NETWORK, RUN };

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

static struct sockaddr address(int number) {
	union { struct sockaddr_in four; struct sockaddr any; } both = {{.sin_family = AF_INET, .sin_addr = {htonl(0x0a000000 + number)}}};
	return both.any;
}

static void configure_network(int number) {
	int inside = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
	struct ifreq loopback = {.ifr_name = "lo", .ifr_flags = IFF_UP}, link = {.ifr_name = "veth0", .ifr_flags = IFF_UP};
	struct rtentry route = {.rt_dst = {.sa_family = AF_INET}, .rt_gateway = address(1), .rt_flags = RTF_UP | RTF_GATEWAY};
	/* Otherwise each link would send its announcements to all others. A kernel may lack IPv6. */
	int ipv6 = open("/proc/sys/net/ipv6/conf/veth0/disable_ipv6", O_WRONLY | O_CLOEXEC);
	if (ipv6 >= 0) CHECK(write(ipv6, "1", 1) | close(ipv6));
	CHECK(ioctl(inside, SIOCSIFFLAGS, &loopback));
	CHECK(ioctl(inside, SIOCSIFFLAGS, &link));
	link.ifr_addr = address(2 + number);
	CHECK(ioctl(inside, SIOCSIFADDR, &link));
	CHECK(ioctl(inside, SIOCADDRT, &route));
	close(inside);
}

/* Creates the nodes, and with version 1 their rules. */
static void add_devices(int number) {
	const int devices[][2] = {{1, 3}, {1, 5}, {1, 7}, {1, 8}, {1, 9}, {5, 0}};
	char text[4096];
	int rules = -1;
	for (char **group = groups; *group; group++) {
		if (!strstr(*group, "/devices/")) continue;
		snprintf(text, sizeof text, "%s%d/devices.deny", *group, number);
		CHECK(write(open(text, O_WRONLY | O_CLOEXEC), "a", 1));
		snprintf(text, sizeof text, "%s%d/devices.allow", *group, number);
		CHECK(rules = open(text, O_WRONLY | O_CLOEXEC));
	}
	for (size_t at = 0; at < sizeof devices / sizeof *devices; at++) {
		if (rules >= 0) CHECK(dprintf(rules, "c %d:%d rwm", devices[at][0], devices[at][1]));
		snprintf(text, sizeof text, "dev/%zu", at);
		CHECK(mknod(text, S_IFCHR | 0666, makedev(devices[at][0], devices[at][1])));
	}
}

static void mount_files_and_groups(int number) {
	char source[4096], target[64];
	/* Any file of the image serves as the place. */
	for (int file = 0; file < 3; file++) CHECK(mount("/etc/passwd", "floor-file", NULL, MS_BIND, NULL));
	CHECK(mount("tmpfs", "sys/fs/cgroup", "tmpfs", 0, NULL));
	for (char **group = groups; *group; group++) {
		snprintf(source, sizeof source, "%s%d", *group, number);
		snprintf(target, sizeof target, "sys/fs/cgroup/%td", group - groups);
		CHECK(mkdir(target, 0755));
		CHECK(mount(source, target, NULL, MS_BIND, NULL));
	}
	CHECK(unshare(CLONE_NEWCGROUP));
}

/* The filter allows each call at once, so the kernel only has to compile it. */
static void confine(void) {
	struct sock_filter filter[FILTER_LENGTH];
	for (int at = 0; at < FILTER_LENGTH; at++) filter[at] = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JGE, at, 0, 0);
	filter[0] = filter[FILTER_LENGTH - 1] = (struct sock_filter)BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW);
	/* Docker leaves fourteen. */
	for (int capability = 14; prctl(PR_CAPBSET_DROP, capability) == 0;) capability++;
	CHECK(syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_SPEC_ALLOW, (&(struct sock_fprog){FILTER_LENGTH, filter})));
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
	snprintf(text, sizeof text, "lowerdir=%s,upperdir=upper,workdir=work%s", image, level == RUN ? ",volatile" : "");
	CHECK(mount(NULL, "/", NULL, MS_PRIVATE | MS_REC, NULL));
	CHECK(mount("overlay", "root", "overlay", 0, text));
	CHECK(chdir("root"));
	CHECK(mount("proc", "proc", "proc", 0, NULL));
	if (level >= MOUNTS) mount_defaults();
	if (level >= CONFINEMENT) add_devices(number), mount_files_and_groups(number), confine();
	CHECK(chroot("."));
	if (level == RUN) CHECK(execl("/bin/true", "true", NULL));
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
		if (level >= NETWORK) enter_network(host), configure_network(number);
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
	if (level == RUN) {
		int status;
		CHECK(wait(&status));
		change_groups(0, 0);
		return status != 0;
	}
	printf("%ld ", now() - began);
	CHECK(setns(host, CLONE_NEWNET));
	usleep(count * 10000);
	began = now();
	stop_containers(pids);
	printf("%ld\n", now() - began);
}
