"""Builds the preloaded library that injects faults into a node's disk syncs."""

from __future__ import annotations

import pathlib
import subprocess

from support import harness

SOURCE = harness.ROOT / "tests" / "durability" / "failing_syncs.c"


def preloaded(directory: pathlib.Path, variable: str, flag: pathlib.Path) -> dict[str, str]:
    """The environment of a node whose syncs go wrong while a file is there."""
    library = directory / "failing_syncs.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", str(library), str(SOURCE)], check=True)
    return {"LD_PRELOAD": str(library), variable: str(flag)}
