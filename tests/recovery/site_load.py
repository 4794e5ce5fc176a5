"""The load on a site that will be lost, and the checks of what its successor has."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client, WorkflowFailureError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from nodes import PATIENCE
from sites import QUEUE, double

INBOXES = 4
# A slow machine gets fewer starts, so that no backlog grows.
UNFINISHED_MAX = 6
# Tasks that were running at the lost site are retried after this time.
TIMEOUT = timedelta(seconds=3)
# Mean seconds between two starts, and between two signals.
START_PAUSE, SIGNAL_PAUSE = 0.5, 0.15

History = list[HistoryEvent]


@workflow.defn
class Inbox:
    """Collects words until it gets "end"."""

    def __init__(self) -> None:
        self.words: list[str] = []

    @workflow.run
    async def run(self) -> list[str]:
        await workflow.wait_condition(lambda: "end" in self.words)
        return self.words

    @workflow.signal
    def add(self, word: str) -> None:
        self.words.append(word)


@workflow.defn
class Child:
    """Gets a number from its parent, and signals an inbox: through an activity, then by itself."""

    def __init__(self) -> None:
        self.numbers: list[int] = []

    @workflow.run
    async def run(self, inbox: str) -> int:
        own = workflow.info().workflow_id
        await workflow.wait_condition(lambda: bool(self.numbers))
        await workflow.execute_activity(
            "notify", args=[inbox, f"activity of {own}"], start_to_close_timeout=TIMEOUT
        )
        await workflow.get_external_workflow_handle(inbox).signal("add", f"signal of {own}")
        await workflow.sleep(0.5)
        return sum(self.numbers) + 1

    @workflow.signal
    def add(self, number: int) -> None:
        self.numbers.append(number)


@workflow.defn
class Parent:
    """Returns 2 * number + 1."""

    @workflow.run
    async def run(self, number: int, inbox: str) -> int:
        doubled = await workflow.execute_activity(double, number, start_to_close_timeout=TIMEOUT)
        child = await workflow.start_child_workflow(
            Child.run, inbox, id=child_of(workflow.info().workflow_id), task_timeout=TIMEOUT
        )
        await child.signal(Child.add, doubled)
        return await child


def child_of(parent: str) -> str:
    return f"{parent}-child"


def worker(client: Client) -> Worker:
    """A worker with an empty cache."""

    @activity.defn
    async def notify(inbox: str, word: str) -> None:
        await client.get_workflow_handle(inbox).signal("add", word)

    return Worker(
        client,
        task_queue=QUEUE,
        workflows=[Inbox, Parent, Child],
        activities=[double, notify],
        workflow_runner=UnsandboxedWorkflowRunner(),
        sticky_queue_schedule_to_start_timeout=timedelta(seconds=1),
    )


def spawn_worker(address: str) -> subprocess.Popen[bytes]:
    """A worker that can be killed with its site: none stops in good order without its server."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    return subprocess.Popen([sys.executable, __file__, address], env=environment)


@dataclass
class Call:
    """A start or a signal. Its name is the workflow's ID or the signal's word."""

    name: str
    began: float
    acknowledged: float | None = None


@dataclass
class Load:
    """The calls of one round, and later the histories that the successor has of them."""

    prefix: str
    calls: list[Call] = field(default_factory=list)
    # The input of each parent whose start was tried.
    parents: dict[str, int] = field(default_factory=dict)
    histories: dict[str, History] = field(default_factory=dict)

    @property
    def inboxes(self) -> list[str]:
        return [f"{self.prefix}-inbox-{n}" for n in range(INBOXES)]

    async def _record(self, name: str, request: Awaitable[object]) -> None:
        call = Call(name, time.time())
        self.calls.append(call)
        try:
            await request
        except RPCError:
            return
        call.acknowledged = time.time()

    async def open_inboxes(self, client: Client) -> None:
        for inbox in self.inboxes:
            # A new worker replays its long history in one task.
            timeout = 2 * TIMEOUT
            await client.start_workflow(Inbox.run, id=inbox, task_queue=QUEUE, task_timeout=timeout)

    async def run(self, clients: list[Client], draw: random.Random) -> None:
        """Starts and signals through all nodes, until it is cancelled."""

        async def start() -> None:
            for number in itertools.count():
                if number >= UNFINISHED_MAX:
                    earlier = f"{self.prefix}-parent-{number - UNFINISHED_MAX}"
                    with contextlib.suppress(RPCError):
                        await clients[0].get_workflow_handle(earlier).result()
                name = f"{self.prefix}-parent-{number}"
                self.parents[name] = number
                request = draw.choice(clients).start_workflow(
                    Parent.run,
                    args=[number, draw.choice(self.inboxes)],
                    id=name,
                    task_queue=QUEUE,
                    task_timeout=TIMEOUT,
                )
                await self._record(name, request)
                await asyncio.sleep(draw.uniform(0, 2 * START_PAUSE))

        async def signal() -> None:
            for number in itertools.count():
                inbox = draw.choice(clients).get_workflow_handle(draw.choice(self.inboxes))
                await self._record(f"word {number}", inbox.signal("add", f"word {number}"))
                await asyncio.sleep(draw.uniform(0, 2 * SIGNAL_PAUSE))

        await asyncio.gather(start(), signal())

    async def finish(self, client: Client) -> None:
        """Waits until the successor's workflows are closed, and reads their histories."""

        async def read(name: str) -> None:
            handle = client.get_workflow_handle(name)
            try:
                async with asyncio.timeout(PATIENCE):
                    # The checks report failures.
                    with contextlib.suppress(WorkflowFailureError):
                        await handle.result()
                    # Only a closed history has no transient events, whose IDs are used again.
                    self.histories[name] = list((await handle.fetch_history()).events)
            except TimeoutError:
                raise AssertionError(f"{name} does not end") from None
            except RPCError as error:
                if error.status != RPCStatusCode.NOT_FOUND:
                    raise

        await asyncio.gather(*map(read, self.parents))
        await asyncio.gather(*map(read, map(child_of, self.parents)))
        for inbox in self.inboxes:
            await client.get_workflow_handle(inbox).signal("add", "end")
        await asyncio.gather(*map(read, self.inboxes))

    def words(self) -> Counter[str]:
        """The signals in all inboxes."""
        return Counter(word for inbox in self.inboxes for word in signals(self.histories[inbox]))

    def survivors(self) -> list[Call]:
        found = self.words().keys() | self.histories.keys()
        return [call for call in self.calls if call.name in found]

    def lost(self) -> list[float]:
        """The times of the acknowledgements whose calls the successor lacks."""
        found = {call.name for call in self.survivors()}
        return [c.acknowledged for c in self.calls if c.acknowledged and c.name not in found]

    def faults(self, moment: float, due: float) -> Iterator[str]:
        """What is wrong, if acknowledgements before `moment` or before `due` had to survive."""
        if lost := self.lost():
            if min(lost) < moment:
                yield f"lost before the moment, by {moment - min(lost):.3f} s"
            if min(lost) < due:
                yield f"lost too much, by {due - min(lost):.3f} s"
            if later := [call for call in self.survivors() if call.began > min(lost)]:
                yield f"survived an earlier lost call: {later}"
        for name, history in self.histories.items():
            if [event.event_id for event in history] != list(range(1, len(history) + 1)):
                yield f"a gap in the history of {name}"
        for inbox in self.inboxes:
            if result(self.histories[inbox]) != signals(self.histories[inbox]):
                yield f"a wrong result of {inbox}"
        words = self.words()
        for parent in self.parents:
            yield from self._faults_of_family(parent, words)
        yield from (f"applied twice: {call.name}" for call in self.calls if words[call.name] > 1)

    def _faults_of_family(self, name: str, words: Counter[str]) -> Iterator[str]:
        parent, child = self.histories.get(name), self.histories.get(child_of(name))
        notified, signalled = (
            words[f"{way} of {child_of(name)}"] for way in ("activity", "signal")
        )
        if parent is None:
            if child or notified or signalled:
                yield f"an effect without its cause: {name} is lost"
            return
        if child is None:
            yield f"parent and child disagree: {name} has no child"
            return
        number = self.parents[name]
        if (result(parent), result(child)) != (2 * number + 1, 2 * number + 1):
            yield f"a wrong result of {name} or its child"
        (own,), (childs,) = (attributes(h, "workflow_execution_started") for h in (parent, child))
        children = [
            (started.workflow_execution.run_id, started.initiated_event_id)
            for started in attributes(parent, "child_workflow_execution_started")
        ]
        if (
            children != [(childs.original_execution_run_id, childs.parent_initiated_event_id)]
            or childs.parent_workflow_execution.run_id != own.original_execution_run_id
            or signals(child) != [2 * number]
        ):
            yield f"parent and child disagree: {name}"
        # A completed activity never runs again, so nothing would repeat its lost signal.
        if not notified:
            yield f"a completion without its signal: the child of {name}"
        if signalled != 1:
            yield f"a workflow's signal arrived {signalled} times: the child of {name}"


def attributes(history: History, kind: str) -> list:
    """The attributes of all events of one kind."""
    name = f"{kind}_event_attributes"
    return [getattr(event, name) for event in history if event.HasField(name)]


def signals(history: History) -> list:
    found = attributes(history, "workflow_execution_signaled")
    return [json.loads(signal.input.payloads[0].data) for signal in found]


def result(history: History) -> object:
    """None unless the workflow has completed."""
    found = attributes(history, "workflow_execution_completed")
    return json.loads(found[0].result.payloads[0].data) if found else None


async def main(address: str) -> None:
    await worker(await Client.connect(address)).run()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
