"""Debian machines with systemd, like rented ones: QEMU machines on an isolated network, controlled by ssh. They need neither root nor KVM
once their disk exists; nothing outside this host can reach them, and they can reach only each other."""
import contextlib, fcntl, hashlib, os, re, shutil, signal, socket, subprocess, sys, tempfile, time
from collections.abc import Callable
from pathlib import Path

BEGAN = time.monotonic()
checks = 0
HERE = Path(__file__).resolve().parent
REPO = HERE.parents[1]
# The machines have this host's architecture.
PROCESSOR = os.uname().machine
ARCHITECTURE, BOARD, CPU, CONSOLE = {"x86_64": ("amd64", "q35", "qemu64", "ttyS0"), "aarch64": ("arm64", "virt", "cortex-a72", "ttyAMA0")}[PROCESSOR]
PACKAGES = f"systemd-sysv,dbus,dbus-user-session,uidmap,udev,iproute2,iputils-ping,procps,openssh-server,sudo,python3,cloud-init,curl,linux-image-cloud-{ARCHITECTURE}"
# Seconds to boot: slow under emulation on a busy host.
BOOT = int(os.environ.get("VM_TIMEOUT", "900"))
ACCEL = os.environ.get("VM_ACCEL", "tcg,thread=multi")

# The host number on the kernel's command line selects the address of the link (RFC 5737: no real network has it); eth0 is only for ssh.
NETWORK = "[Match]\nName=eth1\nKernelCommandLine=host={0}\n[Network]\nAddress=192.0.2.{0}/24\n"
OUTER = "[Match]\nName=eth0\n[Network]\nDHCP=ipv4\n"


def say(text):
    print(text, flush=True)


def fail(text):
    sys.exit(f"FAILED: {text}")


def equal(what, expected, found):
    global checks
    checks += 1
    if expected != found:
        fail(f"{what}: expected {expected!r}, found {found!r}")


def done():
    say(f"{checks} checks passed in {time.monotonic() - BEGAN:.0f} s")


def build(folder):
    """Builds the package in a new folder."""
    folder.mkdir()
    return Path(subprocess.check_output([str(REPO / "deploy/packages/deb/build"), str(folder)], text=True, stderr=subprocess.DEVNULL).strip())


def image():
    """The image archive of busybox."""
    folder = os.environ.get("ORCH_IMAGES") or subprocess.check_output([str(REPO / "tests/images/build")], text=True).strip()
    return Path(folder) / "busybox.tar"


def run(*command, **more):
    return subprocess.run([str(word) for word in command], check=True, **more)


def cache_folder() -> Path:
    return Path(subprocess.check_output(["bash", "-c", f". {REPO}/tests/support/paths; echo $ORCH_CACHE"], text=True).strip())


def cached(kind: str, recipe: str, create: Callable[[Path], None]) -> Path:
    """A folder with a disk, which `create` fills once for each recipe."""
    folder = cache_folder()
    made = folder / f"{kind}-{hashlib.sha256(recipe.encode()).hexdigest()[:16]}"
    if made.exists():
        return made
    if os.geteuid():
        fail("creating the machines' disk with mmdebstrap needs root")
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / f"{kind}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if made.exists():
            return made
        say("creating a Debian disk, once")
        making = Path(tempfile.mkdtemp(prefix="making.", dir=folder))
        try:
            create(making)
            making.rename(made)
            # Deletes the caches of other recipes, unless one of their runs may still be starting.
            for other in folder.glob(f"{kind}-*"):
                if other != made and other.stat().st_mtime < time.time() - 3600:
                    shutil.rmtree(other, ignore_errors=True)
        finally:
            shutil.rmtree(making, ignore_errors=True)
    return made


def cache():
    """The folder with the kernel, the machines' disk and their ssh key; created once."""

    def create(making):
        run("bash", "-euc", DISK, "disk", making, PACKAGES)
        for name in ("10-outer", *(f"20-link{n}" for n in range(1, 6))):
            text = OUTER if name == "10-outer" else NETWORK.format(name[-1])
            (making / "root/etc/systemd/network" / f"{name}.network").write_text(text)
        run("bash", "-euc", SEAL, "seal", making)

    return cached("deploy", "\n".join((PACKAGES, NETWORK, OUTER, DISK, SEAL)), create)


DISK = r"""
cd "$1"
mmdebstrap --quiet --variant=minbase --include="$2" bookworm root
ssh-keygen -q -t ed25519 -N '' -C orch-test -f key
install -d -m 700 root/root/.ssh
install -m 600 key.pub root/root/.ssh/authorized_keys
# Only those of the seed, and no network of its own: networkd's files have it.
printf 'datasource_list: [NoCloud]\nnetwork: {config: disabled}\ndisable_root: false\nlocale: false\n' >root/etc/cloud/cloud.cfg.d/99-test.cfg
chroot root systemctl --quiet enable systemd-networkd
# What a machine that lives for minutes need not do.
chroot root systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer \
	man-db.timer dpkg-db-backup.timer systemd-networkd-wait-online.service
echo '/dev/vda / ext4 defaults 0 1' >root/etc/fstab
rm -f root/etc/resolv.conf root/etc/hostname
"""
SEAL = r"""
cd "$1"
cp root/boot/vmlinuz-* vmlinuz
cp root/boot/initrd.img-* initrd
truncate -s 4G disk
mke2fs -q -t ext4 -O ^has_journal -E lazy_itable_init=0 -d root disk
rm -rf root
"""


def free_port():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        return taken.getsockname()[1]


class Emulated:
    """A QEMU machine that root controls by ssh."""

    def __init__(self, name: str, work: Path, disk: Path, ssh_address: str, port: int) -> None:
        self.name, self.work, self.disk, self.ssh_address, self.port = name, work, disk, ssh_address, port
        self.key = work / "key"
        self.console = work / f"{name}.console"

    def start(self, kernel_options: str, devices: list[str], memory_mib: int = 768) -> None:
        # The console shows the kernel's warnings and each unit that starts or stops, so its last lines say where a boot or a shutdown hangs.
        kernel = f"root=/dev/vda rw console={CONSOLE} loglevel=5 systemd.show_status=1 net.ifnames=0 mitigations=off random.trust_cpu=on"
        # The kernel would choose the HPET, which makes each look at the clock an emulated read of a device.
        # Its check of the timer allows 50 ms for five interrupts, which a busy host does not always deliver. It then panics, and stays so.
        kernel += " clocksource=tsc tsc=reliable no_timer_check" if ARCHITECTURE == "amd64" else ""
        command = [
            # One CPU: with two, the emulator can keep a breakpoint that the kernel has set only while it patched itself, and then hangs on it.
            f"qemu-system-{PROCESSOR}", "-machine", BOARD, "-accel", ACCEL, "-cpu", CPU, "-smp", "1", "-m", os.environ.get("VM_MEMORY", memory_mib),
            "-kernel", self.disk / "vmlinuz", "-initrd", self.disk / "initrd", "-append", f"{kernel} {kernel_options}",
            "-drive", f"file={self.disk}/disk,format=raw,if=virtio,cache=unsafe,snapshot=on", "-device", "virtio-rng-pci",
            "-display", "none", "-monitor", "none", "-serial", f"file:{self.console}", *devices,
        ]
        self.process = subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL)

    def ssh(self):
        quiet = ["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR", "-o", "ConnectTimeout=10"]
        shared = ["-o", "ControlMaster=auto", "-o", f"ControlPath={self.work}/ssh-%p", "-o", "ControlPersist=60"]
        return ["ssh", "-F", "none", "-i", str(self.key), *quiet, *shared, "-p", str(self.port), f"root@{self.ssh_address}"]

    def try_sh(self, script, stdin=None, timeout=BOOT):
        """Runs a shell script as root: exit code, standard output, standard error."""
        try:
            done = subprocess.run([*self.ssh(), script], input=stdin, stdin=None if stdin else subprocess.DEVNULL, stdout=subprocess.PIPE,
                                  stderr=subprocess.PIPE, timeout=timeout)
        except subprocess.TimeoutExpired:
            return 124, "", f"no exit within {timeout} s"
        return done.returncode, done.stdout.decode(errors="replace").strip(), done.stderr.decode(errors="replace").strip()

    def sh(self, script, stdin=None):
        code, said, complained = self.try_sh(script, stdin)
        if code:
            fail(f"{self.name}: `{script}` ended with code {code}\n{said}\n{complained}\n{self.story()}")
        return said

    def put(self, file, there):
        self.sh(f"cat >{there}", stdin=Path(file).read_bytes())

    def eventually(self, what, script, seconds=BOOT):
        """Waits until the script succeeds, and returns its output."""
        deadline = time.monotonic() + seconds
        while True:
            code, said, complained = self.try_sh(script, timeout=60)
            if code == 0:
                return said
            if self.process.poll() is not None:
                fail(f"{self.name} has shut down; its console:\n{self.last_lines()}")
            if time.monotonic() > deadline:
                fail(f"{self.name}: {what}: `{script}` did not succeed within {seconds} s\n{said}\n{complained}\n{self.story()}")
            time.sleep(0.5)

    def is_up(self):
        self.eventually("it boots", "systemctl is-system-running | grep -qxE 'running|degraded'")

    def reboot(self) -> None:
        """Returns when the host has booted again, and its agent runs."""
        former = self.sh("cat /proc/sys/kernel/random/boot_id")
        self.try_sh("systemctl reboot")
        self.eventually("it has booted", f"! grep -q {former} /proc/sys/kernel/random/boot_id && systemctl --quiet is-active orch")

    def keep_console(self) -> None:
        """Copies the whole console to a folder that outlasts the run."""
        kept = cache_folder() / "consoles" / f"{Path(sys.argv[0]).name}-{self.name}"
        kept.parent.mkdir(exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            shutil.copy(self.console, kept)
            say(f"the console of {self.name} is in {kept}")

    def stop(self) -> None:
        subprocess.run([*self.ssh()[:-1], "-O", "exit", self.ssh()[-1]], stderr=subprocess.DEVNULL)
        self.process.kill()
        self.process.wait()

    def story(self):
        """Failed units, and the last lines of the agent's log; those of the console, if the machine does not answer."""
        said = self.try_sh("systemctl --failed --no-legend; journalctl -u orch -n 30 --no-pager -o cat")[1]
        return said or self.last_lines()

    def last_lines(self) -> str:
        """The end of the console, without colours. Of systemd's animated lines about a slow unit, only the last stays."""
        lines = re.sub(r"\x1b(\[[0-9;?]*[A-Za-z]|M)", "", self.console.read_text(errors="replace")).splitlines()
        lines = [line for line in lines if line.strip()]
        still = [line for line in lines[:-1] if not re.match(r"\[[ *]{6}\]", line)]
        return "\n".join(still[-80:] + lines[-1:])


class Machine(Emulated):
    """Machine number N has the address 192.0.2.N and the name hostN."""

    def __init__(self, fleet, number, seed=None):
        super().__init__(f"host{number}", fleet.work, fleet.cache, "127.0.0.1", free_port())
        self.number, self.address = number, f"192.0.2.{number}"
        kernel = f"host={number}" + ("" if seed else f" cloud-init=disabled systemd.hostname={self.name}")
        devices = [
            "-netdev", f"user,id=outer,restrict=on,hostfwd=tcp:127.0.0.1:{self.port}-:22{fleet.forward}", "-device", "virtio-net-pci,netdev=outer",
            "-netdev", f"socket,id=link,mcast=239.192.0.1:{fleet.link},localaddr=127.0.0.1",
            "-device", f"virtio-net-pci,netdev=link,mac=52:54:00:00:00:0{number}", *([] if fleet.can_reboot else ["-no-reboot"]),
        ]
        if seed:
            folder = fleet.work / f"{self.name}.seed"
            folder.mkdir()
            (folder / "meta-data").write_text(f"instance-id: {self.name}\nlocal-hostname: {self.name}\n")
            for name, text in seed.items():
                (folder / name).write_text(text)
            iso = folder.with_suffix(".iso")
            run("genisoimage", "-quiet", "-output", iso, "-volid", "cidata", "-joliet", "-rock", *sorted(folder.iterdir()))
            devices += ["-drive", f"file={iso},format=raw,if=virtio,readonly=on"]
        self.start(kernel, devices)


class Fleet:
    """Machines on one network; they are killed at the end."""

    def __init__(self):
        self.cache = cache()
        self.work = Path(tempfile.mkdtemp(prefix="orch-deploy-"))
        self.key = self.work / "key"
        shutil.copy(self.cache / "key", self.key)
        self.key.chmod(0o600)
        self.link = free_port()
        self.machines = []
        self.forward = ""
        # Otherwise a reboot ends a machine, so that a panic is noticed.
        self.can_reboot = False

    def __enter__(self):
        # An interrupted run must kill its machines as well.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        return self

    def serve(self, file):
        """The URL of a file for machines that boot from now on: QEMU runs a program for each request, no port of this host is open."""
        answer, program = self.work / "answer", self.work / "serve"
        answer.write_bytes(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n" % file.stat().st_size + file.read_bytes())
        # The request ends with an empty line, of which `read` leaves a carriage return.
        program.write_text(f"#!/bin/sh\nwhile read -r line && [ ${{#line}} -gt 1 ]; do :; done\nexec cat {answer}\n")
        program.chmod(0o755)
        self.forward = f",guestfwd=tcp:10.0.2.100:80-cmd:{program}"
        return f"http://10.0.2.100/{file.name}"

    def boot(self, number, seed=None):
        machine = Machine(self, number, seed)
        self.machines.append(machine)
        return machine

    def __exit__(self, failure, *_):
        for machine in self.machines:
            machine.stop()
            if failure:
                machine.keep_console()
        shutil.rmtree(self.work, ignore_errors=True)


# Runs on the three machines of every cluster.
STACK = b"""
name: proof
services:
  idle:
    image: busybox:latest
    command: [sleep, infinity]
    init: true
    deploy: {replicas: 3}
"""


def proves_a_cluster(machines):
    """Three managers, and a stack over all of them."""
    first = machines[0]
    roles = "orch cluster ls --format json | grep -c '\"role\":\"manager\"'"
    equal("managers", "3", first.eventually("three managers", f"test $({roles}) = 3 && echo 3", 120))
    for machine in machines:
        machine.put(image(), "/root/busybox.tar")
        machine.sh("orch image load -i /root/busybox.tar >/dev/null")
    first.sh("cat >/root/stack.yaml", stdin=STACK)
    # Emulated machines on a busy host are so slow that the leader may change during a command.
    first.eventually("the stack is up", "orch -f /root/stack.yaml up -d --wait --wait-timeout 60 2>&1")
    for machine in machines:
        machine.eventually("its task runs", "test $(pgrep -fxc 'sleep infinity') = 1", 60)
        equal("services listed there", "idle", machine.sh("orch service ls --format '{{.Name}}'"))
    first.eventually("the stack is down", "orch -f /root/stack.yaml down 2>&1")
