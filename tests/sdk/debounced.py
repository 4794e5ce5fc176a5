"""Starts workflows under a limit that keeps the newest run, and checks what becomes of them."""

from __future__ import annotations

import asyncio
import re
from dataclasses import dataclass
from typing import Any

from temporalio.client import Client, WorkflowHandle
from temporalio.common import Priority
from temporalio.worker import Worker

from helpers import await_event, events, working
from permit_holders import HOUR, Holder, has_begun
from support.concurrency_limits import Limits
from support.harness import Server, run_everspan
from support.polling import eventually

QUEUE = "debounced"
SCOPE = {"workflow_type": "Holder", "by_fairness_key": True}


@dataclass
class Debounced:
    """The `Holder` workflows of the client's namespace."""

    server: Server
    client: Client

    @property
    def limits(self) -> Limits:
        return Limits(self.server.http, self.client.namespace)

    async def run(self, *words: object) -> None:
        """Runs a command in the namespace."""
        target = ["--address", self.server.address, "-n", self.client.namespace]
        done = await asyncio.to_thread(run_everspan, *words, *target, input="")
        assert done.returncode == 0, done.stderr

    async def limit(self, flags: str = "--permits 1 --keep newest") -> None:
        scope = ["--workflow-type", "Holder", "--by-fairness-key"]
        await self.run("limits", "concurrency", "set", *scope, *flags.split())

    def worker(self) -> Worker:
        return working(self.client, QUEUE, [Holder], max_cached_workflows=0)

    async def start(self, name: str, key: str = "a", **options: Any) -> WorkflowHandle:
        return await self.client.start_workflow(
            Holder.run, id=name, task_queue=QUEUE, priority=Priority(fairness_key=key), **options
        )

    async def delay(self, name: str, key: str = "a") -> WorkflowHandle:
        """Starts a run that stays in its start delay until `finish`."""
        return await self.start(name, key, start_delay=HOUR)

    async def finish(self, handle: WorkflowHandle) -> None:
        """Checks that this very run completes. A signal-with-start ends its delay."""
        await self.start(handle.id, start_signal="order", start_signal_args=[["complete"]])
        assert await handle.result() == "done"

    async def successor(self, handle: WorkflowHandle) -> str:
        """Waits until a run is replaced by a newer one, and returns that workflow's ID."""
        await await_event(handle, "WORKFLOW_EXECUTION_TERMINATED")
        history = await events(handle)
        reason = history[-1].workflow_execution_terminated_event_attributes.reason
        named = re.fullmatch(r"Replaced by a newer run: workflow (.+), run (\S+)", reason)
        assert named, reason
        newer = await events(self.client.get_workflow_handle(named[1], run_id=named[2]))
        is_retry = history[0].workflow_execution_started_event_attributes.attempt > 1
        times = [first.event_time.ToNanoseconds() for first in (history[0], newer[0])]
        assert is_retry or times[0] <= times[1]
        assert not await has_begun(handle)
        return named[1]

    async def has_keys(self, count: int) -> None:
        """Waits until the limit stores something for this many keys."""

        def is_reached() -> bool:
            usage = self.limits.all()[0].get("usage")
            return usage is not None and int(usage.get("keyCount", 0)) == count

        await eventually(lambda: asyncio.to_thread(is_reached), self.limits.all)

    async def has_queued(self, running: int, queued: int) -> None:
        await asyncio.to_thread(self.limits.await_gate, running, queued, "a", **SCOPE)
