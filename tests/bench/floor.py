"""Builds and runs floor.c, the kernel's own cost of containers."""

import os
import subprocess
import tempfile
import time
from pathlib import Path


class Floor:
    """Needs a network namespace of its own, which gets a bridge."""

    name = "kernel"

    def __init__(self, work: Path, image: Path) -> None:
        self.work, self.image, self.program = work, image, work / "floor"
        subprocess.run(["cc", "-O2", "-static", "-pthread", "-o", self.program, Path(__file__).with_suffix(".c")], check=True)
        subprocess.run(["ip", "link", "add", "floor", "up", "type", "bridge"], check=True)
        (image / "floor-file").touch()
        mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
        # A cpuset of version 1 would have to be filled first.
        hierarchies = {m[1] for m in mounts if m[2].startswith("cgroup") and m[1].startswith("/sys/") and "cpuset" not in m[3]}
        groups = [f"{hierarchy}/orch-bench-floor-{os.getpid()}-" for hierarchy in sorted(hierarchies)]
        self.levels = {
            "clone, mount, execute": ["0"],
            "and Docker's mounts": ["1"],
            "and control groups": ["1", *groups],
            "and devices, files and seccomp": ["2", *groups],
            "and a network link": ["3", *groups],
        }
        self.groups = groups

    def run(self, count: int, arguments: list[str]) -> tuple[bytes, float]:
        """What the program prints, and its milliseconds as a whole."""
        folder = Path(tempfile.mkdtemp(dir=self.work))
        for number in range(count):
            for name in ("upper", "work", "root"):
                (folder / str(number) / name).mkdir(parents=True)
        # As on orch's bridges, a port gets no IPv6 address.
        settings = {path: path.read_text() for path in Path("/proc/sys/net").glob("ipv6/conf/default/disable_ipv6")}
        for path in settings:
            path.write_text("1")
        try:
            began = time.perf_counter()
            printed = subprocess.check_output([self.program, self.image, folder, str(count), *arguments])
            return printed, (time.perf_counter() - began) * 1000
        finally:
            for path, value in settings.items():
                path.write_text(value)

    def times(self, level: str = "and a network link", count: int = 1) -> list[float]:
        """Milliseconds until all containers run, and until they are gone."""
        return [int(word) / 1e6 for word in self.run(count, self.levels[level])[0].split()]

    def time_of_true(self) -> float:
        """Milliseconds of a whole command that runs `true` in a container."""
        return self.run(1, ["4", *self.groups])[1]
