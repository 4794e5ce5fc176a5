"""Runs images with buildah, in a network namespace of their own."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from support.polling import until

VOLUME = "/var/lib/everspan"
ANONYMOUS = "--env=EVERSPAN_AUTH_ALLOW_ANONYMOUS=true"


def obstacle() -> str | None:
    """Why this machine cannot run containers."""
    for program in ("buildah", "unshare", "nsenter", "ip"):
        if not shutil.which(program):
            return f"{program} is not installed"
    if os.geteuid() != 0 or subprocess.run(["unshare", "--net", "true"]).returncode != 0:
        return "containers need root and network namespaces"
    return None


@dataclass
class Engine:
    """A store of images, and one network for all of its containers."""

    directory: pathlib.Path
    # The command that enters the network.
    enter: list[str]

    @property
    def flags(self) -> list[str]:
        paths = [f"--root={self.directory}/store", f"--runroot={self.directory}/run"]
        return [*paths, "--storage-driver=vfs"]

    def command(self, *words: object) -> list[str]:
        return [*self.enter, "buildah", *self.flags, *map(str, words)]

    def buildah(self, *words: object) -> str:
        return subprocess.check_output(self.command(*words), text=True, timeout=300).strip()


@contextlib.contextmanager
def engine() -> Iterator[Engine]:
    # The namespaces, with all mounts, last until this shell's input is closed.
    hold = ["unshare", "--net", "--mount", "sh", "-c", "ip link set lo up && echo up && cat"]
    with (
        # Buildah refuses long paths.
        tempfile.TemporaryDirectory(prefix="everspan-", dir="/tmp") as directory,
        subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder,
    ):
        assert holder.stdout.readline() == b"up\n"
        enter = ["nsenter", "--net", "--mount", f"--target={holder.pid}"]
        yield Engine(pathlib.Path(directory), enter)


class Files:
    """An image's files and settings, unpacked. Several containers may share them."""

    def __init__(self, engine: Engine, image: str) -> None:
        self.engine = engine
        self.name = engine.buildah("from", "--quiet", image)
        self.root = pathlib.Path(engine.buildah("mount", self.name))
        # Two runs at once would race to create these mount points.
        for name in ("dev", "proc", "sys"):
            (self.root / name).mkdir(exist_ok=True)
        self.image = json.loads(engine.buildah("inspect", self.name))["Docker"]
        # Otherwise buildah 1.28 sometimes mounts a volume of its own instead of the given one.
        engine.buildah("config", f"--volume={VOLUME}-", self.name)


class Container:
    """The processes that share a volume and the flags of `buildah run`."""

    def __init__(self, files: Files, volume: pathlib.Path, *flags: str) -> None:
        # As in Docker, a new volume is a copy of the image's directory.
        if not volume.exists():
            subprocess.run(["cp", "-a", f"{files.root}{VOLUME}", volume], check=True)
        self.config, self.log = files.image["config"], volume.with_suffix(".log")
        run = ["run", "--isolation=chroot", "--no-hosts", "--cap-drop=ALL", *flags]
        self.run = files.engine.command(*run, f"--volume={volume}:{VOLUME}", files.name, "--")

    def execute(self, words: Sequence[str]) -> subprocess.CompletedProcess[str]:
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        return subprocess.run([*self.run, *words], timeout=60, **options)

    def check(self, test: Sequence[str] = ()) -> subprocess.CompletedProcess[str]:
        """Runs a health check, by default the image's."""
        form, *words = test or self.config["Healthcheck"]["Test"]
        assert form == "CMD"
        return self.execute(words)

    def wait_until_healthy(self, test: Sequence[str] = ()) -> None:
        def is_healthy() -> bool:
            assert self.process.poll() is None, self.log.read_text()
            return self.check(test).returncode == 0

        until(is_healthy, lambda: self.check(test).stderr + self.log.read_text())

    @contextlib.contextmanager
    def started(self, *words: str) -> Iterator[Container]:
        """Like `docker run IMAGE WORDS…`. The end of the block kills the server."""
        command = [*self.run, *self.config["Entrypoint"], *(words or self.config["Cmd"])]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            yield self
        finally:
            self.stop(signal.SIGKILL)

    def stop(self, how: signal.Signals) -> int:
        """Signals the server, which is buildah's last descendant. Returns the exit code."""
        if self.process.poll() is None:
            children, pid = {}, self.process.pid
            for child in filter(str.isdigit, os.listdir("/proc")):
                with contextlib.suppress(OSError, IndexError):
                    status = pathlib.Path("/proc", child, "stat").read_bytes()
                    children[int(status.rpartition(b")")[2].split()[1])] = int(child)
            while pid in children:
                pid = children[pid]
            os.kill(pid, how)
        return self.process.wait(timeout=60)
