"""The stack of tests/bench/tasks: as a Compose file, and as the same programs without containers."""

import json
import os
import shutil
import signal
import socket
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from sides import Orch

ROWS = 100_000
SEED = (
    f"create table orders as select n as id, md5(n::text) as text from generate_series(1, {ROWS}) n; "
    "alter table orders add primary key (id)"
)
# What a test does.
CHANGE = "update orders set text = 'tested' where id % 100 = 0; delete from orders where id <= 100; insert into orders values (0, 'new')"
COUNT = "select count(*) from orders where text = md5(id::text)"
DATA = "/var/lib/postgresql/data"
PASSWORD = "word"
APPLICATION = "shop"
# Debian compiles Python's modules when it installs them. The image of the tests is only unpacked, so each start would compile them.
DOCKERFILE = """
FROM orch-examples/web
USER root
RUN python3 -m compileall -q /usr/lib/python3 /usr/lib/python3.*
USER app
"""
# Seconds between two attempts to reach a program.
POLL_INTERVAL = 0.002


@dataclass(frozen=True)
class Service:
    image: str
    port: int
    check: list[str]
    needs: tuple[str, ...] = ()


SERVICES = {
    "db": Service("postgres", 5432, ["pg_isready"]),
    "redis": Service("redis", 6379, ["redis-cli", "ping"]),
    "app": Service(APPLICATION, 8000, ["wget", "-qO-", "http://127.0.0.1:8000/healthz"], ("db", "redis")),
    "front": Service("nginx", 80, ["wget", "-qO-", "http://127.0.0.1/"], ("app",)),
}
VARIABLES = {
    "db": {"POSTGRES_PASSWORD": PASSWORD},
    "app": {"DB_NAME": "postgres", "DB_USER": "postgres", "DB_PASSWORD": PASSWORD},
}


def compose_file(name: str, with_front: bool) -> dict[str, object]:
    services: dict[str, dict[str, object]] = {}
    for key, service in SERVICES.items():
        if key == "front" and not with_front:
            continue
        services[key] = {
            "image": service.image,
            "environment": VARIABLES.get(key, {}),
            # The application's image has a short interval for its start.
            "healthcheck": {"test": ["CMD", *service.check], "interval": "10s", "start_interval": "10s", "start_period": "1ms"},
            "depends_on": {needed: {"condition": "service_healthy"} for needed in service.needs},
        }
    services["db"]["volumes"] = [f"data:{DATA}"]
    return {"name": name, "services": services, "volumes": {"data": {}}}


class Programs:
    """Runs the programs of the images with chroot(2) alone, on the loopback of this network namespace."""

    def __init__(self, work: Path, orch: Orch) -> None:
        self.roots = {key: work / f"root-{key}" for key in SERVICES}
        self.configs = {}
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.data, self.seeded = self.roots["db"] / DATA.lstrip("/"), work / "seeded"
        for key, root in self.roots.items():
            image = SERVICES[key].image
            self.configs[key] = json.loads(orch.run("image", "inspect", "--format", "{{json .Config}}", image).stdout)
            container = orch.run("container", "create", image).stdout.decode().strip()
            root.mkdir()
            subprocess.run(["tar", "-xpC", root, "--numeric-owner"], input=orch.run("container", "export", container).stdout, check=True)
            orch.run("container", "rm", "-v", container)
            (root / "etc/hosts").write_text("127.0.0.1 localhost db redis\n")
            for kind, folder in (("proc", "proc"), ("devtmpfs", "dev"), ("tmpfs", "dev/shm")):
                subprocess.run(["mount", "-t", kind, kind, root / folder], check=True)

    def spawn(self, key: str, command: list[str]) -> subprocess.Popen[bytes]:
        config = self.configs[key]
        env = dict(variable.split("=", 1) for variable in config["Env"]) | VARIABLES.get(key, {})
        chroot = [shutil.which("chroot") or "chroot", f"--userspec={config.get('User') or 'root'}", str(self.roots[key])]
        quiet = subprocess.DEVNULL
        return subprocess.Popen([*chroot, *command], env=env, stdout=quiet, stderr=quiet, start_new_session=True)

    def wait_until_healthy(self, key: str) -> None:
        while self.running[key].poll() is None:
            with socket.socket() as client:
                is_listening = client.connect_ex(("127.0.0.1", SERVICES[key].port)) == 0
            if is_listening and self.spawn(key, SERVICES[key].check).wait() == 0:
                return
            time.sleep(POLL_INTERVAL)
        raise SystemExit(f"the program of service {key} has exited")

    def start(self, with_front: bool = False) -> None:
        for level in (["redis", "db"], ["app"], ["front"] if with_front else []):
            for key in level:
                config = self.configs[key]
                self.running[key] = self.spawn(key, [*(config.get("Entrypoint") or []), *config["Cmd"]])
            for key in level:
                self.wait_until_healthy(key)

    def query(self, statement: str) -> None:
        if self.spawn("db", ["psql", "-v", "ON_ERROR_STOP=1", "-c", statement]).wait():
            raise SystemExit(f"the floor cannot run: {statement}")

    def stop(self) -> None:
        while self.running:
            key, program = self.running.popitem()
            program.send_signal(signal.Signals[self.configs[key].get("StopSignal") or "SIGTERM"])
            program.wait()

    def kill(self) -> None:
        for program in self.running.values():
            # The children of PostgreSQL have sessions of their own.
            children = Path(f"/proc/{program.pid}/task/{program.pid}/children").read_text().split()
            for pid in [program.pid, *map(int, children)]:
                os.kill(pid, signal.SIGKILL)
        while self.running:
            self.running.popitem()[1].wait()

    def remove_data(self) -> None:
        subprocess.run(["find", self.data, "-mindepth", "1", "-delete"], check=True)

    def seed(self) -> None:
        self.remove_data()
        self.start()
        self.query(SEED)
        self.stop()
        shutil.rmtree(self.seeded, ignore_errors=True)
        subprocess.run(["cp", "-a", self.data, self.seeded], check=True)

    def restore_seeded(self) -> None:
        self.remove_data()
        subprocess.run(["cp", "-aT", self.seeded, self.data], check=True)
        os.sync()

    def close(self) -> None:
        self.kill()
        for root in self.roots.values():
            subprocess.run(["umount", "-R", root / "dev", root / "proc"], check=True)
