"""Builds and runs floor.c, the kernel's own cost of containers."""

import os
import subprocess
import tempfile
from pathlib import Path


class Floor:
    """Needs a network namespace of its own, which gets a bridge."""

    def __init__(self, work: Path, image: Path) -> None:
        self.work, self.image, self.program = work, image, work / "floor"
        subprocess.run(["cc", "-O2", "-static", "-pthread", "-o", self.program, Path(__file__).with_suffix(".c")], check=True)
        subprocess.run(["ip", "link", "add", "floor", "up", "type", "bridge"], check=True)
        mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
        # A cpuset of version 1 would have to be filled first.
        hierarchies = {m[1] for m in mounts if m[2].startswith("cgroup") and m[1].startswith("/sys/") and "cpuset" not in m[3]}
        groups = [f"{hierarchy}/orch-bench-floor-{os.getpid()}-" for hierarchy in sorted(hierarchies)]
        self.levels = {
            "clone, mount, execute": ["0"],
            "and Docker's mounts": ["1"],
            "and control groups": ["1", *groups],
            "and a network link": ["2", *groups],
        }

    def times(self, level: str = "and a network link", count: int = 1) -> list[float]:
        """Milliseconds until all containers run, and until they are gone."""
        folder = Path(tempfile.mkdtemp(dir=self.work))
        for number in range(count):
            for name in ("upper", "work", "root"):
                (folder / str(number) / name).mkdir(parents=True)
        printed = subprocess.check_output([self.program, self.image, folder, str(count), *self.levels[level]])
        return [int(word) / 1e6 for word in printed.split()]
