"""Helpers for tests of the continuous backup: nodes, their status, and a load to compare with."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pathlib
import re
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

from temporalio.client import Client
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError

from nodes import PATIENCE
from support import harness
from support.harness import run_everspan
from support.polling import retried_async, until

INTERVAL = 0.2


def settings(url: object, **more: object) -> dict[str, str]:
    """The environment of a node that backs up to `url`; `more` has other settings of [backup]."""
    values = {"to": url, "interval_ms": int(INTERVAL * 1000), **more}
    return {f"EVERSPAN_BACKUP_{name.upper()}": str(value) for name, value in values.items()}


@contextlib.contextmanager
def single(directory: pathlib.Path, environment: dict[str, str]) -> Iterator[harness.Process]:
    """A running node without a cluster."""
    directory.mkdir(exist_ok=True)
    node = harness.process(directory, directory / "data")
    node.environment = environment
    with node.killed_afterwards():
        yield node


def status(node: harness.Process) -> dict[str, Any]:
    """`everspan backup status`; only a reason if the node does not know it."""
    done = run_everspan("backup", "status", "--json", "--address", node.address)
    if not done.stdout:
        return {"state": done.stderr}
    found = json.loads(done.stdout)
    assert (done.returncode == 0) == found["is_healthy"], done
    return found


async def await_status(
    node: harness.Process, state: str, holds: Callable[[dict[str, Any]], bool] = lambda _: True
) -> dict[str, Any]:
    """Waits for a state of the backup."""
    seen: dict[str, Any] = {}

    def is_so() -> bool:
        seen.update(status(node))
        return seen["state"] == state and holds(seen)

    await asyncio.to_thread(until, is_so, lambda: f"{seen}\n{node.tail()}")
    return seen


async def await_shipped(node: harness.Process) -> dict[str, Any]:
    """Waits until a moment has all that was acknowledged before this call."""
    # The node would store its counts up to ten seconds later, unless somebody reads them.
    await asyncio.to_thread(run_everspan, "stats", "--address", node.address)
    began, seen = time.time(), {}

    def is_so() -> bool:
        requested = time.time()
        seen.update(status(node))
        return seen["state"] == "working" and requested - seen["age_ms"] / 1000 > began

    await asyncio.to_thread(until, is_so, lambda: f"{seen}\n{node.tail()}")
    return seen


def metric(node: harness.Process, name: str) -> float:
    """The sum of the series of everspan_backup_NAME, which must exist."""
    text = node.metrics(timeout=PATIENCE)
    values = re.findall(rf"^everspan_backup_{re.escape(name)}(?:{{.*}})? (\S+)$", text, re.M)
    assert values, name
    return sum(map(float, values))


class Chain:
    """Starts workflows one after the other. Every cut has the first few, without a hole."""

    def __init__(self, payload_bytes: int = 16) -> None:
        self.acknowledged = 0
        self.payload_bytes = payload_bytes

    async def extend(self, node: harness.Process, count: int) -> None:
        """Starts so many."""
        client = await Client.connect(node.address)
        for _ in range(count):
            await self._start(client)

    async def _start(self, client: Client) -> None:
        payload, name = os.urandom(self.payload_bytes), f"link-{self.acknowledged}"
        with contextlib.suppress(WorkflowAlreadyStartedError):
            await retried_async(
                lambda: client.start_workflow("Link", payload, id=name, task_queue="nobody"),
                RPCError,
                timeout=PATIENCE,
            )
        self.acknowledged += 1

    @contextlib.asynccontextmanager
    async def growing(self, node: harness.Process) -> AsyncIterator[None]:
        """Keeps starting meanwhile."""
        client, stop = await Client.connect(node.address), asyncio.Event()

        async def grow() -> None:
            while not stop.is_set():
                await self._start(client)
                await asyncio.sleep(0.02)

        task = asyncio.create_task(grow())
        try:
            yield
        finally:
            stop.set()
            await task


async def restored_links(
    directory: pathlib.Path,
    url: object,
    at: object = None,
    environment: dict[str, str] | None = None,
) -> int:
    """Restores a moment into a new node. Checks that it has a chain, and returns its length."""
    with contextlib.ExitStack() as stack:
        new = single(directory / f"restored-{uuid.uuid4().hex}", {})
        node = await asyncio.to_thread(stack.enter_context, new)
        command = ["cluster", "--address", node.address, "restore", "--from", url]
        command += ["--at", at] if at else []
        done = await asyncio.to_thread(run_everspan, *command, environment=environment)
        assert done.returncode == 0, done.stderr
        client = await Client.connect(node.address)
        links = sorted([int(run.id.split("-")[1]) async for run in client.list_workflows()])
        assert links == list(range(len(links)))
        for link in links[:1] + links[-8:]:
            history = await client.get_workflow_handle(f"link-{link}").fetch_history()
            assert history.events[0].workflow_execution_started_event_attributes.input.payloads
        return len(links)
