"""Runs `everspan cluster` against a node."""

from __future__ import annotations

import subprocess

import harness
from nodes import PATIENCE


def everspan(address: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """The command's outcome."""
    command = [str(harness.binary()), "cluster", "--address", address, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)


def works(address: str, *arguments: str) -> str:
    """The output of a command that must succeed."""
    done = everspan(address, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout
