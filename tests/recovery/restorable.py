"""Workflows whose results show whether a restore of their namespace lost or repeated anything."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

QUEUE = "restorable"


@activity.defn
async def stalls(how: str) -> list[Any]:
    """Ends only in a restored namespace. Until then it runs, or fails twice and runs."""
    info = activity.info()
    if "restored" in info.namespace:
        return [info.attempt, *info.heartbeat_details]
    if how == "fails" and info.attempt < 3:
        raise ApplicationError("not yet")
    while True:
        activity.heartbeat("halfway")
        await asyncio.sleep(0.1)


@workflow.defn
class Listener:
    """Collects words until "end". "again" makes it continue as new."""

    def __init__(self) -> None:
        self.heard: list[str] = []

    @workflow.run
    async def run(self, before: list[str]) -> list[str]:
        await workflow.wait_condition(lambda: {"end", "again"} & set(self.heard) != set())
        if "end" not in self.heard:
            workflow.continue_as_new(before + self.heard)
        return before + self.heard

    @workflow.signal
    def hear(self, word: str) -> None:
        self.heard.append(word)

    @workflow.update
    async def await_word(self, word: str) -> str:
        await workflow.wait_condition(lambda: word in self.heard)
        return f"heard {word}"


@workflow.defn
class Order:
    """Has a child whose ID is random, a timer and two activities, all pending at once."""

    def __init__(self) -> None:
        self.drawn: list[Any] = []
        self.goes = False

    @workflow.run
    async def run(self) -> dict[str, Any]:
        drawn = [str(workflow.uuid4()), workflow.random().random()]
        child = await workflow.start_child_workflow(Listener.run, [])
        await child.signal(Listener.hear, "first")
        attempts = [
            workflow.start_activity(
                stalls,
                how,
                start_to_close_timeout=timedelta(hours=1),
                heartbeat_timeout=timedelta(seconds=3),
                retry_policy=RetryPolicy(timedelta(milliseconds=10)),
            )
            for how in ("runs", "fails")
        ]
        self.drawn = [*drawn, child.id]
        await workflow.wait_condition(lambda: self.goes, timeout=timedelta(hours=1))
        await child.signal(Listener.hear, "end")
        return {
            "drawn": self.drawn,
            "child": await child,
            "activities": await asyncio.gather(*attempts),
        }

    @workflow.signal
    def go(self) -> None:
        self.goes = True

    @workflow.query
    def numbers(self) -> list[Any]:
        return self.drawn


@workflow.defn
class Sleeper:
    @workflow.run
    async def run(self, seconds: float) -> str:
        await workflow.sleep(seconds)
        return workflow.info().namespace


@workflow.defn
class Chatter:
    """Starts children, signals them and waits for them, as fast as it can."""

    def __init__(self) -> None:
        self.stops = False

    @workflow.run
    async def run(self) -> bool:
        while not self.stops:
            if not all(await asyncio.gather(*(self.talk() for _ in range(4)))):
                return False
        return True

    async def talk(self) -> bool:
        child = await workflow.start_child_workflow(Listener.run, [])
        for word in ("one", "two", "end"):
            await child.signal(Listener.hear, word)
        return await child == ["one", "two", "end"]

    @workflow.signal
    def stop(self) -> None:
        self.stops = True


@workflow.defn
class Caller:
    """Waits for a Nexus operation that no worker takes."""

    @workflow.run
    async def run(self, endpoint: str) -> None:
        client = workflow.create_nexus_client(service="billing", endpoint=endpoint)
        await client.execute_operation("charge", None)


@workflow.defn
class Namer:
    """Builds its child's ID from all that a replay must repeat, and waits for the child."""

    @workflow.run
    async def run(self) -> list[str]:
        info = workflow.info()
        parts = (
            info.run_id,
            info.first_execution_run_id,
            workflow.uuid4(),
            workflow.random().random(),
        )
        return await workflow.execute_child_workflow(Listener.run, [], id=str(parts))


WORKFLOWS = [Namer, Listener, Order, Sleeper, Chatter, Caller]
