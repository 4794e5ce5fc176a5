"""Builds and runs the program in `go/`: workers of the Go SDK, and a relay that delays bytes."""

import asyncio
import json
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

SOURCE = Path(__file__).resolve().parent / "go"
PROGRAM = SOURCE.parents[2] / "target" / "benches-sdk-go"
REPLY_BYTES_MAX = 1 << 30

# Sends a request to the program, and returns its reply.
Request = Callable[[object], Awaitable[Any]]


@dataclass(frozen=True)
class Outcome:
    """The times of one workflow, since the beginning of its load."""

    planned_ms: float
    ended_ms: float
    error: str
    # From the start of one activity to that of the next; 0 with only one.
    step_ms: float = 0


@dataclass(frozen=True)
class Load:
    """Workflows that start at a fixed interval."""

    steps: int
    length: int
    count: int = 1
    interval_ms: float = 0
    timeout_ms: float = 300_000

    async def run(self, workers: Request) -> list[Outcome]:
        return [Outcome(**fields) for fields in await workers(asdict(self))]

    async def complete(self, workers: Request) -> None:
        """Like `run`, but every workflow must succeed."""
        for outcome in await self.run(workers):
            if outcome.error:
                raise RuntimeError(f"a workflow failed: {outcome.error}")


def build() -> None:
    """The first build needs the network."""
    subprocess.run(["go", "build", "-o", PROGRAM, "."], cwd=SOURCE, check=True)


@asynccontextmanager
async def running(command: str, *arguments: str) -> AsyncIterator[Request]:
    pipe = subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        PROGRAM, command, *arguments, stdin=pipe, stdout=pipe, limit=REPLY_BYTES_MAX
    )

    async def reply() -> Any:
        assert process.stdout
        if line := await process.stdout.readline():
            return json.loads(line)
        raise RuntimeError(f"{PROGRAM.name} {command} exited with {await process.wait()}")

    async def request(body: object) -> Any:
        assert process.stdin
        process.stdin.write(json.dumps(body).encode() + b"\n")
        return await reply()

    try:
        await reply()
        yield request
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
