"""Debian packages as sources of files: which ones a set needs, where their archives lie, what is in them.

Nothing is installed and no maintainer script runs: packages are resolved by apt against an empty system, fetched with the host's
own apt sources, and read as tar streams. What maintainer scripts would have done (users, alternatives) is the recipe's business.
"""

import io
import os
import subprocess
import tarfile
import tempfile
import urllib.parse
from pathlib import Path


class PackageError(Exception):
    """A package could not be resolved, fetched or read; the message says which and why."""


def _run(args: list[str], cwd: Path | None = None, is_native: bool = False) -> bytes:
    environment = {**os.environ, "LC_ALL": "C"}
    if is_native:
        environment.pop("APT_CONFIG", None)
    done = subprocess.run(args, cwd=cwd, capture_output=True, env=environment, check=False)
    if done.returncode != 0:
        why = done.stderr.decode(errors="replace").strip().splitlines()
        raise PackageError(f"`{' '.join(args[:2])} …` failed with code {done.returncode}:\n  " + "\n  ".join(why[-5:]))
    return done.stdout


def architecture() -> str:
    """Debian's name of the architecture of apt's packages: this machine's, or the one that tests/apt selects."""
    return _run(["apt-config", "dump", "--format", "%v", "APT::Architecture"]).decode().strip()


def native_architecture() -> str:
    """Debian's name of this machine's architecture."""
    return _run(["dpkg", "--print-architecture"]).decode().strip()


class Apt:
    """apt with this machine's sources and no installed package. It needs no root, and changes nothing outside its own folders."""

    def __init__(self, scratch: Path, is_native: bool = False) -> None:
        """`is_native` selects this machine's own architecture, also under tests/apt."""
        self.is_native = is_native
        self.folder = Path(tempfile.mkdtemp(dir=scratch))
        (self.folder / "status").touch()
        self.settings = self.folder / "apt.conf"
        self.settings.write_text(f"""
            Dir::State::status "{self.folder}/status";
            // Without archives, --print-uris prints every address.
            Dir::Cache::archives "{self.folder}";
            // Parsing the lists takes seconds, and Debian's container images turn this cache off.
            Dir::Cache::pkgcache "{self.folder}/pkgcache.bin";
            Dir::Cache::srcpkgcache "";
            Debug::NoLocking "true";
            // As root, apt would download as the user `_apt`, who may not write here.
            APT::Sandbox::User "root";
            Acquire::Languages "none";
            // The hooks are about this machine's own packages, and need root.
            #clear APT::Update::Pre-Invoke;
            #clear APT::Update::Post-Invoke;
            #clear APT::Update::Post-Invoke-Success;
        """)

    def _get(self, *args: str, cwd: Path | None = None) -> bytes:
        return _run(["apt-get", *args, "-q", "-c", str(self.settings)], cwd, self.is_native)

    def renew_lists(self) -> None:
        """Downloads current package lists, and uses them instead of this machine's."""
        (self.folder / "lists" / "partial").mkdir(parents=True)
        with self.settings.open("a") as settings:
            settings.write(f'Dir::State::lists "{self.folder}/lists";\n')
        try:
            self._get("update", "--error-on=any")
        except PackageError:
            # A broken third-party source does not matter while Debian's has answered.
            if not any((self.folder / "lists").glob("*_Packages*")):
                raise

    def resolve(self, wanted: list[str]) -> dict[str, str]:
        """`wanted` and their dependencies, without recommended packages, as `{name: archive file name}`."""
        plan = self._get("install", "--yes", "--print-uris", "--no-install-recommends", *wanted).decode()
        archives = [line.split()[1] for line in plan.splitlines() if line.startswith("'")]
        if not archives:
            raise PackageError(f"apt resolved {' '.join(wanted)} to nothing")
        return {urllib.parse.unquote(archive).split("_")[0]: archive for archive in archives}

    def fetch(self, archives: dict[str, str], store: Path) -> dict[str, Path]:
        """Downloads each of `{name: archive file name}` that `store` lacks; returns `{name: path}`."""
        missing = {name: archive for name, archive in archives.items() if not (store / archive).exists()}
        if missing:
            # apt writes to the final name while it downloads, so an interrupted download must not happen in the store.
            downloads = Path(tempfile.mkdtemp(dir=self.folder))
            self._get("download", *sorted(missing), cwd=downloads)
            for archive in missing.values():
                (downloads / archive).rename(store / archive)
        return {name: store / archive for name, archive in archives.items()}


def members(archive: Path) -> list[tuple[tarfile.TarInfo, bytes | None]]:
    """Every file of a package with its bytes (`None` for what has none), in the package's order."""
    try:
        stream = io.BytesIO(_run(["dpkg-deb", "--fsys-tarfile", str(archive)]))
    except PackageError:
        # The next attempt downloads a damaged archive again.
        archive.unlink()
        raise
    with tarfile.open(fileobj=stream, mode="r:") as tar:
        return [(info, tar.extractfile(info).read() if info.isreg() else None) for info in tar]


def version(archive: Path) -> str:
    """The upstream version of a package archive: `5:7.0.15-1~deb12u1` gives `7.0.15`."""
    full = urllib.parse.unquote(archive.name).split("_")[1]
    return full.split(":")[-1].rsplit("-", 1)[0]
