"""The two servers of a move, and the command between them."""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass
from typing import Any

import grpc
import pytest

from support.harness import Server, binary

COMMAND_MAX = 120.0
# The activities of the shared workflows that stay open until a client completes them.
ASYNC_ACTIVITIES = ("cross", "hold")


@dataclass
class Pair:
    """The two servers, and the command between them."""

    old: Server
    new: Server

    def has(self, rpc: str, service: str = "WorkflowService") -> bool:
        """True if the old server knows an RPC. Early releases of the Temporal server lack some."""
        path = f"/temporal.api.{service.lower()}.v1.{service}/{rpc}"
        with grpc.insecure_channel(self.old.address) as channel:
            try:
                channel.unary_unary(path)(b"", timeout=COMMAND_MAX)
            except grpc.RpcError as error:
                return error.code() != grpc.StatusCode.UNIMPLEMENTED
        return True

    def needs(self, rpc: str) -> None:
        """Skips the test if the old server does not know an RPC."""
        if not self.has(rpc):
            pytest.skip(f"the old server has no {rpc}")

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
            *(f"--async-activity={name}" for name in ASYNC_ACTIVITIES),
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
