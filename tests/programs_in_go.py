"""Programs that tests build with Go, kept where the hello worlds keep their builds."""

from __future__ import annotations

import fcntl
import os
import pathlib
import shutil
import subprocess
import tempfile

import pytest

CACHE = pathlib.Path(
    os.environ.get("EVERSPAN_HELLO_BUILD") or pathlib.Path(tempfile.gettempdir(), "everspan-hello")
)
# The larger ones hold a whole server; two cores take their time.
BUILD_TIMEOUT = 1800


def built(
    name: str, folder: str, arguments: list[str], source: pathlib.Path | None = None
) -> pathlib.Path:
    """A program that `go ARGUMENTS`, run in its source, puts into a folder of the cache.

    It is built once.
    """
    program = CACHE / folder / name
    program.parent.mkdir(parents=True, exist_ok=True)
    # Tests run in several processes: one builds it, and the others wait until it is whole.
    with (program.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if program.exists():
            return program
        if shutil.which("go") is None:
            pytest.skip(f"{name} is built with go, which is not there")
        # Other tests run meanwhile, and some of them measure.
        done = subprocess.run(
            ["nice", "go", *arguments],
            cwd=source,
            env=os.environ | {"GOBIN": str(program.parent)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=BUILD_TIMEOUT,
        )
    if done.returncode != 0:
        pytest.fail(f"{name} cannot be built: {done.stdout[-2000:]}", pytrace=False)
    return program


def installed(folder: str, package: str, version: str) -> pathlib.Path:
    """The program of a released package."""
    name = package.rsplit("/", 1)[1]
    return built(name, f"{folder}-{version}", ["install", f"{package}@{version}"])


def temporal_cli() -> pathlib.Path:
    """The `temporal` command: EVERSPAN_CLI names one, otherwise `go install` makes it once."""
    if named := os.environ.get("EVERSPAN_CLI"):
        return pathlib.Path(named)
    return installed("temporal-cli", "github.com/temporalio/cli/cmd/temporal", "v1.5.1")
