"""The differences from Compose that orch's pages name."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from case import Command, Stack
from comparison import ABSENT, Difference, Result


@dataclass(frozen=True)
class Scene:
    """One command on both sides."""

    stack: Stack
    command: Command
    compose: Result
    orch: Result


@dataclass(frozen=True)
class Documented:
    page: str
    heading: str
    words: str
    covers: Callable[[Difference, Scene], bool]


def is_left_by_down(key: tuple[str, str], scene: Scene) -> bool:
    """Whether Compose's `down` has left this one-off container or orphan, and orch's has removed it."""
    thing = scene.compose.things.get(key, {})
    if scene.command.verb != "down" or "service" not in thing or key in scene.orch.things:
        return False
    return key[0] == "one-off" or thing["service"] not in scene.stack["services"]


def down_removes_more(difference: Difference, scene: Scene) -> bool:
    left = [thing for key, thing in scene.compose.things.items() if is_left_by_down(key, scene)]
    if difference.sort == "network" and difference.orch == ABSENT:
        return any(difference.name in thing["networks"] for thing in left)
    if difference.sort == "volume" and difference.orch == ABSENT:
        # Compose cannot remove a volume that such a container still mounts.
        mounted = any(difference.name in thing["mounts"].values() for thing in left)
        return mounted and "-v" in scene.command.options and difference.name in ("one", "two", "renamed")
    if difference.sort == "anonymous volumes":
        return any(source.startswith("anonymous") for thing in left for source in thing["mounts"].values())
    return is_left_by_down((difference.sort, difference.name), scene)


def exit_codes(compose: int, *orch: int) -> Callable[[Difference, Scene], bool]:
    return lambda difference, _: difference.sort == "command" and difference.compose == compose and difference.orch in orch


TABLE = (
    Documented("docs/stack-file.md", "Differences from Compose",
               "also removes containers of `orch run`, and of services that are no longer in the file", down_removes_more),
    Documented("docs/stack-file.md", "Differences from Compose", "works, unless they may hide the name of the stack",
               lambda _, scene: scene.command.verb == "down" and "invalid compose project" in scene.compose.error),
    Documented("docs/commands.md", "orch up", "Wait until all services are running and healthy and one-shot jobs have completed",
               lambda difference, scene: exit_codes(1, 0)(difference, scene) and "--wait" in scene.command.options
               and scene.compose.error.endswith("exited (0)")),
    Documented("docs/stack-file.md", "Differences from Compose", "`unpause` of running ones",
               lambda difference, scene: exit_codes(1, 0)(difference, scene)
               and (scene.command.verb in ("pause", "unpause", "start", "restart") or "paused" in scene.compose.error)),
    Documented("docs/stack-file.md", "Differences from Compose", "keeps networks and named volumes, which other services may need",
               lambda difference, scene: scene.command.verb == "down" and bool(scene.command.services)
               and difference.sort in ("network", "volume") and difference.compose == ABSENT),
    Documented("docs/stack-file.md", "Differences from Compose", "have no health check",
               lambda difference, _: difference.sort == "one-off" and difference.aspect == "health"),
)


def explanation(difference: Difference, scene: Scene) -> Documented | None:
    return next((entry for entry in TABLE if entry.covers(difference, scene)), None)


def misquoted(repo: Path, table: tuple[Documented, ...] = TABLE) -> list[str]:
    """The entries whose words do not stand below their heading."""
    wrong = []
    for entry in table:
        section = re.search(rf"^#+ {re.escape(entry.heading)}\n(.*?)(?=^#+ |\Z)", (repo / entry.page).read_text(), re.MULTILINE | re.DOTALL)
        if not section or entry.words not in " ".join(section[1].split()):
            wrong.append(f'{entry.page} does not say "{entry.words}" below "{entry.heading}"')
    return wrong
