"""Workflows and activities of the tests, in the states in which they move."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.workflow import ParentClosePolicy

QUEUE = "moving"
FIRST = timedelta(seconds=1)


@activity.defn
async def flaky(until: int) -> list[Any]:
    """Fails until an attempt, and hands what it knows to the next one."""
    info = activity.info()
    seen = [*info.heartbeat_details, info.attempt]
    activity.heartbeat(*seen)
    if info.attempt < until:
        raise ApplicationError(f"attempt {info.attempt}")
    return seen


@workflow.defn
class Waits:
    """Collects signals until one says that it ends."""

    def __init__(self) -> None:
        self.heard: list[str] = []

    @workflow.run
    async def run(self) -> list[str]:
        await workflow.wait_condition(lambda: "end" in self.heard)
        return self.heard

    @workflow.signal
    def hear(self, word: str) -> None:
        """What follows the first word only makes the history longer."""
        self.heard.append(word.split()[0])

    @workflow.query
    def words(self) -> list[str]:
        return self.heard

    @workflow.update
    async def answer(self, word: str) -> str:
        """Is accepted at once, and completes with the signal of the same word."""
        await workflow.wait_condition(lambda: word in self.heard)
        return f"heard {word}"


@workflow.defn
class Sleeps:
    """Sleeps, and tells for how long by the workflow's clock."""

    @workflow.run
    async def run(self, seconds: float) -> float:
        before = workflow.now()
        await workflow.sleep(seconds)
        return (workflow.now() - before).total_seconds()


@workflow.defn
class Acts:
    """Runs one activity."""

    @workflow.run
    async def run(self, name: str, until: int) -> Any:
        return await workflow.execute_activity(
            name,
            args=[until] if name == "flaky" else [],
            start_to_close_timeout=timedelta(seconds=60),
            heartbeat_timeout=timedelta(seconds=3),
            retry_policy=RetryPolicy(initial_interval=FIRST, backoff_coefficient=1.0),
        )


@workflow.defn
class Parent:
    """Waits for a child, and for a child of that one."""

    @workflow.run
    async def run(self, depth: int) -> str:
        name = f"{workflow.info().workflow_id}-{depth}"
        if depth == 0:
            heard: list[str] = await workflow.execute_child_workflow(Waits.run, id=name)
            return f"{heard[0]}!"
        return await workflow.execute_child_workflow(
            Parent.run, depth - 1, id=name, parent_close_policy=ParentClosePolicy.TERMINATE
        )


@workflow.defn
class Breeds:
    """Starts a child for each signal, and collects their results."""

    def __init__(self) -> None:
        self.results: list[list[str]] = []

    @workflow.run
    async def run(self, count: int) -> int:
        await workflow.wait_condition(lambda: len(self.results) == count)
        return count

    @workflow.signal
    async def breed(self, name: str) -> None:
        self.results.append(await workflow.execute_child_workflow(Waits.run, id=name))


@workflow.defn
class Chain:
    """Continues as new, then waits for a signal."""

    def __init__(self) -> None:
        self.is_over = False

    @workflow.run
    async def run(self, left: int) -> str:
        if left > 0:
            workflow.continue_as_new(left - 1)
        await workflow.wait_condition(lambda: self.is_over)
        return str(workflow.info().continued_run_id is not None)

    @workflow.signal
    def end(self) -> None:
        self.is_over = True


@workflow.defn
class Busy:
    """Runs one activity after the other, and counts them and its signals."""

    def __init__(self) -> None:
        self.signals = 0

    @workflow.run
    async def run(self, count: int) -> list[int]:
        done = 0
        for number in range(count):
            done += await workflow.execute_activity(
                one,
                number,
                start_to_close_timeout=timedelta(seconds=3),
                retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=50)),
            )
        await workflow.wait_condition(lambda: self.signals >= count)
        return [done, self.signals]

    @workflow.signal
    def hear(self) -> None:
        self.signals += 1


@activity.defn
async def one(_: int) -> int:
    """Counts as one."""
    return 1


@workflow.defn
class Broken:
    """Fails its workflow tasks until a worker has the right code."""

    is_mended = False

    @workflow.run
    async def run(self) -> str:
        if not Broken.is_mended:
            raise RuntimeError("not yet")
        return "mended"


WORKFLOWS = [Waits, Sleeps, Acts, Parent, Breeds, Chain, Busy, Broken]
ACTIVITIES = [flaky, one]
