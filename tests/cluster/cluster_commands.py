"""Runs the binary's commands, above all `everspan cluster` against a node."""

from __future__ import annotations

import os
import subprocess

import harness
from nodes import PATIENCE


def run_everspan(
    *arguments: object, environment: dict[str, str] | None = None, timeout: float = PATIENCE
) -> subprocess.CompletedProcess[str]:
    """Runs any command to its end."""
    return subprocess.run(
        [str(harness.binary()), *map(str, arguments)],
        env={**os.environ, **(environment or {})},
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
    )


def everspan(address: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """The outcome of `everspan cluster`."""
    return run_everspan("cluster", "--address", address, *arguments)


def works(address: str, *arguments: str) -> str:
    """The output of a command that must succeed."""
    done = everspan(address, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout
