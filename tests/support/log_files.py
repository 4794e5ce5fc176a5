"""Reads the logs of running processes."""

import pathlib


def complete_lines(log: pathlib.Path) -> list[str]:
    """Omits an unfinished last line: a reader can see part of a write in progress."""
    return log.read_text(errors="replace").split("\n")[:-1]
