"""Work under rate limits, and checks of its start times."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from temporalio import activity
from temporalio.client import Client, WorkflowHandle
from temporalio.common import Priority, RetryPolicy
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from helpers import events, kind
from permit_holders import Holder, begins, hold
from support.concurrency_limits import Limits
from support.harness import Process, run_everspan
from support.polling import eventually

QUEUE = "rated"
WORKFLOWS = ("--workflow-type", "Holder", "--by-fairness-key")
CALLS = ("--activity-type", "call")
# A task that is lost with a killed node comes again after this.
TIMEOUT = timedelta(seconds=3)


def assert_within_rate(starts: list[datetime], count: int, seconds: float) -> None:
    """No period has more than `count` starts."""
    starts = sorted(starts)
    spans = [b - a for a, b in zip(starts, starts[count:], strict=False)]
    assert min(spans) >= timedelta(seconds=seconds), [str(at - starts[0]) for at in starts]


async def begin_time(handle: WorkflowHandle) -> datetime:
    """Waits for a workflow's first task, and returns when a worker received it."""
    await begins(handle)
    first = next(e for e in await events(handle) if kind(e) == "WORKFLOW_TASK_STARTED")
    return first.event_time.ToDatetime()


@dataclass
class Rated:
    """A namespace, and the start times of all attempts of its `call` activities."""

    node: Process
    client: Client
    attempts: list[datetime] = field(default_factory=list)

    @activity.defn
    async def call(self, failures: int) -> None:
        self.attempts.append(activity.info().started_time)
        if activity.info().attempt <= failures:
            raise ApplicationError("again", category=ApplicationErrorCategory.BENIGN)

    def worker(self, queue: str = QUEUE) -> Worker:
        return Worker(
            self.client,
            task_queue=queue,
            workflows=[Holder],
            activities=[self.call, hold],
            max_cached_workflows=0,
            workflow_runner=UnsandboxedWorkflowRunner(),
        )

    async def command(self, *words: str, code: int = 0) -> str:
        """The output of a command, on one line."""
        target = ["--address", self.node.address, "-n", self.client.namespace]
        done = await asyncio.to_thread(run_everspan, *words, *target)
        assert done.returncode == code, done.stdout + done.stderr
        return " ".join((done.stderr if code == 1 else done.stdout).split())

    async def limits(self) -> list[dict[str, Any]]:
        return await asyncio.to_thread(Limits(self.node.http, self.client.namespace).all)

    async def limit(self, rate: str, *flags: str) -> None:
        """Sets a limit, and waits until it is in force."""
        await self.command("limits", "concurrency", "set", "--rate", rate, *flags)

        async def is_active() -> bool:
            return not any(limit.get("isCounting") for limit in await self.limits())

        await eventually(is_active, "the limit is active")

    async def has_usage(self, **wanted: int) -> None:
        """Waits until the first limit has these counts."""

        async def has() -> bool:
            usage = (await self.limits())[0].get("usage")
            return usage is not None and all(int(usage.get(k, 0)) == n for k, n in wanted.items())

        await eventually(has, f"{wanted}")

    async def start(self, name: str, key: str = "a", rank: int = 3, **more: Any) -> WorkflowHandle:
        priority = Priority(priority_key=rank, fairness_key=key)
        return await self.client.start_workflow(
            Holder.run, id=name, task_queue=QUEUE, priority=priority, **more
        )

    async def start_call(self, name: str, failures: int = 0, queue: str = QUEUE) -> Any:
        return await self.client.start_activity(
            "call",
            failures,
            id=name,
            task_queue=queue,
            start_to_close_timeout=TIMEOUT,
            retry_policy=RetryPolicy(timedelta(milliseconds=1), backoff_coefficient=1),
        )

    async def expected_start(self, name: str) -> datetime:
        """Waits until a workflow is delayed by a rate, and returns the server's estimate."""

        async def delays() -> list[dict[str, Any]]:
            found = json.loads(await self.command("stuck", "-w", name, "--json"))
            return [one for one in found.get("delays", []) if one["cause"] == "rate_limited"]

        [delay] = await eventually(delays, f"{name} waits for a rate")
        return datetime.fromisoformat(delay["deadline"]).replace(tzinfo=None)
