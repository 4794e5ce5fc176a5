"""The two servers of a move, and the command between them."""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass
from typing import Any

from harness import Server, binary

COMMAND_MAX = 120.0


@dataclass
class Pair:
    """The two servers, and the command between them."""

    old: Server
    new: Server

    def command(self, *flags: str) -> list[str]:
        """`everspan import` with these flags."""
        namespace = [] if "--namespace" in flags else ["--namespace", "default"]
        return [
            str(binary()),
            "import",
            "--from",
            self.old.address,
            "--to",
            self.new.address,
            *namespace,
            *flags,
        ]

    def run(self, *flags: str, fails: bool = False) -> dict[str, Any]:
        """Runs the command, and returns its report."""
        done = subprocess.run(
            self.command("--json", *flags), capture_output=True, text=True, timeout=COMMAND_MAX
        )
        assert (done.returncode != 0) == fails, f"{done.stdout}\n{done.stderr}"
        return json.loads(done.stdout)[0] if done.stdout else {"error": done.stderr}

    def plan(self, *flags: str) -> dict[str, Any]:
        """What the command would do."""
        return self.run("--plan", *flags)
