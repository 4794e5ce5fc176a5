"""A workflow that runs through failovers, with its worker and client."""

from __future__ import annotations

import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import Worker

from helpers import working
from nodes import Node


@activity.defn
async def add_one(number: int) -> int:
    return number + 1


@workflow.defn
class Steps:
    """Counts with activities and timers, and takes signals, updates and queries meanwhile."""

    def __init__(self) -> None:
        self.signals: list[str] = []
        self.count = 0
        self.is_done = False

    @workflow.run
    async def run(self, steps: int = 0) -> int:
        for _ in range(steps):
            self.count = await workflow.execute_activity(
                add_one,
                self.count,
                start_to_close_timeout=timedelta(seconds=5),
                retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=100)),
            )
            await workflow.sleep(0.05)
        await workflow.wait_condition(lambda: self.is_done)
        return self.count

    @workflow.signal
    async def note(self, text: str) -> None:
        self.signals.append(text)

    @workflow.signal
    async def finish(self) -> None:
        self.is_done = True

    @workflow.query
    def notes(self) -> list[str]:
        return self.signals

    @workflow.update
    async def add(self, number: int) -> int:
        return self.count + number


def worker(client: Client, queue: str) -> Worker:
    return working(client, queue, [Steps], [add_one], max_cached_workflows=50)


def fresh(name: str) -> str:
    return f"{name}-{uuid.uuid4()}"


async def connect(node: Node) -> Client:
    return await Client.connect(node.address)
