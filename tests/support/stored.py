"""Data directories in which an older release has left one particular state."""

from __future__ import annotations

import json
import pathlib
import tarfile
from typing import Any

CASES = pathlib.Path(__file__).parents[1] / "durability" / "released" / "cases"


def stored_case(name: str, to: pathlib.Path) -> dict[str, Any]:
    """Unpacks a case to `to / "data"`, and returns its facts, such as run IDs."""
    with tarfile.open(CASES / f"{name}.tar.xz") as archive:
        archive.extractall(to, filter="data")
    facts: dict[str, Any] = json.loads((to / "facts.json").read_text())
    return facts
