/* The kernel's own cost of a container start: prints the nanoseconds from the first system call until execve has succeeded.
 *
 *     floor IMAGE FOLDER LEVEL [CGROUP...]
 *
 * FOLDER has the empty directories upper, work and root. Each level adds to the one before:
 *   0  namespaces without the network's, an overlay, /proc
 *   1  the other file systems and the masks that Docker's containers have
 *   2  a network namespace with a veth pair on the bridge `floor`, without addresses
 * Each CGROUP is created and entered. There is no seccomp filter, no DNS, no log and no record. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/rtnetlink.h>
#include <linux/veth.h>
#include <net/if.h>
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

static long now(void) {
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec * 1000000000L + time.tv_nsec;
}

/* Moves this process into a new network namespace, with a link to the bridge. */
static void enter_network(void) {
	struct number { struct rtattr head; unsigned value; };
	struct peer { struct rtattr head; struct ifinfomsg link; struct number pid, tx, rx; };
	struct info { struct rtattr head, kind_head; char kind[4]; struct rtattr data_head; struct peer peer; };
	struct number tx = {{8, IFLA_NUM_TX_QUEUES}, 1}, rx = {{8, IFLA_NUM_RX_QUEUES}, 1};
	struct { struct nlmsghdr head; struct ifinfomsg link; struct number bridge, tx, rx; struct info info; } request = {
		{sizeof request, RTM_NEWLINK, NLM_F_REQUEST | NLM_F_CREATE | NLM_F_ACK, 0, 0},
		{.ifi_flags = IFF_UP, .ifi_change = IFF_UP},
		{{8, IFLA_MASTER}, if_nametoindex("floor")}, tx, rx,
		{{sizeof(struct info), IFLA_LINKINFO}, {8, IFLA_INFO_KIND}, {'v', 'e', 't', 'h'}, {4 + sizeof(struct peer), IFLA_INFO_DATA},
		 {{sizeof(struct peer), VETH_INFO_PEER}, {0}, {{8, IFLA_NET_NS_PID}, getpid()}, tx, rx}},
	};
	struct { struct nlmsghdr head; struct nlmsgerr body; } answer;
	int host = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_ROUTE);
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

static void child(const char *image, int level, char **groups) {
	char text[4096];
	for (; *groups; groups++) {
		snprintf(text, sizeof text, "%s/tasks", *groups);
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
	CHECK(execl("/bin/sleep", "sleep", "0.01", NULL));
}

int main(int count, char **arguments) {
	if (count < 4) errx(2, "usage: floor IMAGE FOLDER LEVEL [CGROUP...]");
	int level = atoi(arguments[3]), ends[2], status;
	long executed;
	CHECK(chdir(arguments[2]));
	CHECK(pipe2(ends, O_CLOEXEC));
	long began = now();
	if (level >= 2) enter_network();
	for (int at = 4; at < count; at++) CHECK(mkdir(arguments[at], 0755));
	long pid = syscall(SYS_clone, CLONE_NEWNS | CLONE_NEWPID | CLONE_NEWIPC | CLONE_NEWUTS | SIGCHLD, 0, 0, 0, 0);
	CHECK(pid);
	if (pid == 0) child(arguments[1], level, arguments + 4);
	close(ends[1]);
	CHECK(read(ends[0], &status, 1));
	executed = now();
	CHECK(wait(&status));
	for (int at = 4; at < count; at++) CHECK(rmdir(arguments[at]));
	printf("%ld\n", executed - began);
	return status != 0;
}
