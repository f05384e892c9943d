"""Real servers for the slice `servers` and the examples. Each is made only when it is named.

They have the users, ports, volumes and variables of the images that people pull, and start as those do: as root, then as the server's
user. Each has a client of its server. MongoDB is conda-forge's, from `tests/setup servers`; all else is Debian's.
"""

import subprocess
import tempfile
from dataclasses import replace
from pathlib import Path

from image import Tree
from recipes import PATH, SERVER_UID, Recipe, Step, add_user, own

NAMES = ("etcd", "mariadb", "mongo", "node", "patroni", "rabbitmq", "wordpress")

# What Debian's RabbitMQ asks of a whole machine.
NOT_FOR_RABBITMQ = ("cron", "cron-daemon-common", "libpam-runtime", "logrotate", "socat")


def finish_rabbitmq(tree: Tree) -> None:
    add_user(tree, "rabbitmq", SERVER_UID, "/var/lib/rabbitmq")
    tree.folder("var/lib/rabbitmq", 0o1777, SERVER_UID, SERVER_UID)
    tree.remove(("var/lib/rabbitmq/mnesia",))
    tree.folder("var/log/rabbitmq", 0o1777, SERVER_UID, SERVER_UID)
    tree.folder("etc/rabbitmq", 0o1777, SERVER_UID, SERVER_UID)

    tree.file("etc/rabbitmq/conf.d/container.conf", "log.console = true\nloopback_users.guest = false\n")
    tree.file("usr/local/bin/rabbitmq-start", own("rabbitmq-start"), 0o755)
    # The tools need the server's cookie, and root must not be the one who creates it.
    for tool in ("rabbitmqctl", "rabbitmq-diagnostics"):
        tree.file(f"usr/local/bin/{tool}", f'#!/bin/sh\nexec rabbitmq-start /usr/lib/rabbitmq/bin/{tool} "$@"\n', 0o755)


def add_mongod(tree: Tree, mongod: Path) -> None:
    """The program without its symbols, and the libraries of its installation that it loads."""
    program = mongod.resolve()
    if not program.exists():
        raise SystemExit(f"images: {mongod} is missing: run `tests/setup servers`")

    installation = program.parent.parent
    loaded = subprocess.check_output(["ldd", program], text=True).split()
    libraries = [Path(word) for word in loaded if word.startswith(f"{installation}/")]
    files = {"bin/mongod": program, **{f"lib/{library.name}": library for library in libraries}}

    with tempfile.TemporaryDirectory() as scratch:
        stripped = Path(scratch) / "stripped"
        for name, source in files.items():
            subprocess.run(["strip", "-o", stripped, source], check=True)
            tree.file(f"opt/mongodb/{name}", stripped.read_bytes(), 0o755)


def finish_mongo(tree: Tree, mongod: Path) -> None:
    add_mongod(tree, mongod)
    add_user(tree, "mongodb", SERVER_UID, "/data/db")
    for folder in ("data/db", "data/configdb"):
        tree.folder(folder, 0o755, SERVER_UID, SERVER_UID)
    tree.file("usr/local/bin/mongo-start", own("mongo-start"), 0o755)


def exposed(*ports: int) -> dict:
    return {f"{port}/tcp": {} for port in ports}


def recipes(base: Step, others: list[Recipe], mongod: Path) -> list[Recipe]:
    """The images. Some are those of `others`, or build on them."""
    known = {recipe.name: recipe for recipe in others}
    postgres = known["postgres"]
    patroni = Step("Patroni", ["patroni", "python3-etcd"])
    rabbitmq = Step("RabbitMQ", ["rabbitmq-server", "gosu", "python3-pika"], finish_rabbitmq, NOT_FOR_RABBITMQ)
    mongo = Step("MongoDB", ["gosu", "python3-pymongo"], lambda tree: finish_mongo(tree, mongod))

    return [
        replace(known["mariadb"], tags=["11"]),
        replace(known["wordpress"], tags=["6"]),
        Recipe("node", [base, Step("Node.js", ["nodejs"])], {"Env": [f"PATH={PATH}"], "Cmd": ["node"]}),
        Recipe("patroni", [*postgres.steps, patroni], postgres.config),
        Recipe("quay.io/coreos/etcd", [base, Step("etcd", ["etcd-server", "etcd-client"])], {
            "Env": [f"PATH={PATH}"], "Cmd": ["etcd"], "ExposedPorts": exposed(2379, 2380)}, tags=["v3.5.21"]),
        Recipe("rabbitmq", [base, rabbitmq], {
            "Env": [f"PATH=/usr/local/bin:/usr/lib/rabbitmq/bin:{PATH}", "HOME=/var/lib/rabbitmq", "LANG=C.UTF-8"],
            "Entrypoint": ["rabbitmq-start"], "Cmd": ["rabbitmq-server"], "Volumes": {"/var/lib/rabbitmq": {}},
            "ExposedPorts": exposed(4369, 5671, 5672, 15691, 15692, 25672)}),
        Recipe("mongo", [base, mongo], {
            "Env": [f"PATH=/opt/mongodb/bin:{PATH}", "HOME=/data/db"], "Entrypoint": ["mongo-start"], "Cmd": ["mongod"],
            "Volumes": {"/data/db": {}, "/data/configdb": {}}, "ExposedPorts": exposed(27017)}),
    ]  # fmt: skip
