"""The CI job of tests/bench/tasks with Testcontainers. Prints its milliseconds.

The containers start one after the other, as fixtures do. Each is asked by its check ten times a second.
"""

import time
from contextlib import ExitStack

from shop import CHANGE, SEED, SERVICES, VARIABLES
from testcontainers.core.container import DockerContainer
from testcontainers.core.network import Network

POLL_INTERVAL = 0.1


def start(cleanup: ExitStack, network: Network, key: str) -> DockerContainer:
    container = DockerContainer(SERVICES[key].image).with_network(network).with_network_aliases(key)
    for name, value in VARIABLES.get(key, {}).items():
        container.with_env(name, value)
    cleanup.enter_context(container)
    while container.exec(SERVICES[key].check).exit_code:
        time.sleep(POLL_INTERVAL)
    return container


def main() -> None:
    began = time.perf_counter()
    with ExitStack() as cleanup:
        network = cleanup.enter_context(Network())
        database, _, _ = (start(cleanup, network, key) for key in ("db", "redis", "app"))
        for statement in (SEED, CHANGE):
            done = database.exec(["psql", "-v", "ON_ERROR_STOP=1", "-c", statement])
            if done.exit_code:
                raise SystemExit(done.output.decode())
    print((time.perf_counter() - began) * 1000)


main()
