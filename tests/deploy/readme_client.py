"""The README's workflow, run as a program against a server."""

from __future__ import annotations

import os
import pathlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass

README = pathlib.Path(__file__).resolve().parents[2] / "README.md"
START = """
import asyncio, os, sys
from temporalio.client import Client

async def main(name):
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    await client.start_workflow("Hello", name, id=name, task_queue="hello")

asyncio.run(main(sys.argv[1]))
"""
# Skips Python's shutdown, which the SDK's threads can crash on a busy machine.
EXIT = """
if __name__ == "__main__":
    os._exit(0)
"""


@dataclass
class ReadmeClient:
    address: str
    # The command that enters the server's network.
    enter: Sequence[str] = ()

    def run(self) -> None:
        printed = self._python(self._program())
        assert printed == "Hello, world!\n", printed

    def start(self, name: str) -> None:
        """Starts the workflow without a worker, so that it stays open."""
        self._python(START, name)

    def finish(self, name: str) -> None:
        """Runs the worker until the workflow of `start` has its result."""
        call = f"get_workflow_handle({name!r}).result()"
        printed = self._python(re.sub(r"execute_workflow\(.*?\)", call, self._program()))
        assert printed == f"Hello, {name}!\n", printed

    def _program(self) -> str:
        return README.read_text().split("```python\n")[1].split("```")[0]

    def _python(self, program: str, *arguments: str) -> str:
        environment = os.environ | {"TEMPORAL_ADDRESS": self.address}
        with tempfile.TemporaryDirectory() as directory:
            file = pathlib.Path(directory, "hello.py")
            file.write_text(program + EXIT)
            command = [*self.enter, sys.executable, "-u", file, *arguments]
            return subprocess.check_output(command, env=environment, text=True, timeout=120)
