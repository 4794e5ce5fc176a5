"""The processes of one server, with a new data directory and a network of their own."""

import argparse
import asyncio
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

STOP_SECONDS_MAX = 60


def require(parser: argparse.ArgumentParser, programs: list[str], directory: Path | None) -> None:
    """Exits unless the benchmark can run here."""
    for program in ["unshare", "ip", *programs]:
        if not shutil.which(program):
            parser.error(f"{program} is missing")
    if directory and not directory.is_dir():
        parser.error(f"{directory} is not a directory")
    if os.geteuid() != 0:
        parser.error("needs root, to give the servers a network of their own")


def isolate(is_alone: bool) -> None:
    """Restarts the script with `--is-alone` and only loopback: some servers check for releases."""
    if not is_alone:
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--is-alone"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


async def ended(pid: int) -> None:
    """Waits for a child without reaping it, so that its counters stay."""
    while not os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT | os.WNOHANG):
        await asyncio.sleep(0.05)


@dataclass
class Processes:
    data: Path
    log: IO[bytes]
    cleanup: ExitStack
    pids: list[int] = field(default_factory=list)

    def run(self, command: list[str]) -> None:
        """Runs a command that prepares the server. Its cost does not count."""
        if code := subprocess.call(command, stdout=self.log, stderr=self.log):
            raise RuntimeError(f"{' '.join(command)} exited with {code}")

    def spawn(self, command: list[str], abort: signal.Signals = signal.SIGKILL) -> None:
        """Starts a part of the server. `abort` must end it and its children."""
        process = subprocess.Popen(command, stdout=self.log, stderr=self.log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.send_signal, abort)
        self.pids.append(process.pid)

    async def stop(self) -> None:
        """Stops them gracefully, the newest first."""
        for pid in reversed(self.pids):
            os.kill(pid, signal.SIGTERM)
            await asyncio.wait_for(ended(pid), STOP_SECONDS_MAX)


@contextmanager
def new_processes(name: str, parent: Path | None) -> Iterator[Processes]:
    """Ends them after the block, and deletes their data. After an error, prints their log."""
    with (
        tempfile.TemporaryDirectory(prefix="sdk-bench-", dir=parent) as data,
        tempfile.TemporaryFile("a+b") as log,
        ExitStack() as cleanup,
    ):
        try:
            yield Processes(Path(data).resolve(), log, cleanup)
        except Exception:
            log.seek(0)
            tail = log.read()[-4000:].decode(errors="replace")
            print(f"{name} failed. Its log:\n{tail}", file=sys.stderr)
            raise
