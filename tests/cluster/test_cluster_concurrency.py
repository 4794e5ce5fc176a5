"""Concurrency limits hold while leaders are killed and shards split, and after a restore."""

from __future__ import annotations

import asyncio
import collections
import itertools
import pathlib
from datetime import datetime, timedelta, timezone

import pytest
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import Priority, RetryPolicy
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.worker import Worker

from cluster_commands import works
from nodes import PATIENCE, Cluster
from nodes import cluster as make
from support.harness import run_everspan
from support.polling import until

pytestmark = pytest.mark.everspan

QUEUE = "limited"
CUSTOMERS = [f"customer-{n}" for n in range(6)]
ORDERS = 7
TIMEOUT = timedelta(seconds=2)
# Workflows and activities of one customer, and activities of all.
WORKFLOWS_MAX, ACTIVITIES_MAX, QUEUE_MAX = 2, 1, 3


@workflow.defn(sandboxed=False)
class Order:
    """Runs two activities at once."""

    @workflow.run
    async def run(self, customer: str) -> None:
        """A task that a killed node loses comes again after its timeout."""
        retry = RetryPolicy(initial_interval=timedelta(milliseconds=50), backoff_coefficient=1)
        steps = [
            workflow.execute_activity(
                "step", customer, start_to_close_timeout=TIMEOUT, retry_policy=retry
            )
            for _ in range(2)
        ]
        await asyncio.gather(*steps)


class Steps:
    """The activity. It records when it ran, and succeeds only as often as the test allows."""

    def __init__(self) -> None:
        self.spans: dict[str, list[tuple[datetime, datetime]]] = collections.defaultdict(list)
        self.done = 0
        self.allowed = 0

    @activity.defn(name="step")
    async def step(self, customer: str) -> None:
        """Fails at the end of the allowance, so that the workflow stays open."""
        began = datetime.now(timezone.utc)
        await asyncio.sleep(0.05)
        # An attempt that has timed out has lost its place, and the server cannot stop it.
        ended = min(datetime.now(timezone.utc), activity.info().started_time + TIMEOUT)
        if began < ended:
            self.spans[customer].append((began, ended))
        if self.done >= self.allowed:
            raise ApplicationError("not yet", category=ApplicationErrorCategory.BENIGN)
        self.done += 1

    async def do(self, count: int) -> None:
        """Waits until so many more steps have succeeded."""
        self.allowed += count
        await asyncio.to_thread(
            until, lambda: self.done >= self.allowed, lambda: f"{self.done} steps are done"
        )

    def worker(self, client: Client) -> Worker:
        """Without a cache, no task waits for a killed node's sticky queue."""
        return Worker(
            client,
            task_queue=QUEUE,
            workflows=[Order],
            activities=[self.step],
            max_cached_workflows=0,
        )


def set_limit(cluster: Cluster, places: int, *scope: str) -> None:
    """Returns once the limit is active."""
    address = cluster.nodes[0].address
    done = run_everspan(
        "limits", "--address", address, "concurrency", "set", *scope, "--places", places
    )
    assert done.returncode == 0, done.stderr


def permits(cluster: Cluster, state: str) -> float:
    """The holders or the waiters at all gates."""
    name = f'everspan_concurrency_permits{{namespace="default",state="{state}"}} '
    pages = [n.metrics() for n in cluster.running]
    lines = [line for page in pages for line in page.splitlines() if line.startswith(name)]
    return sum(float(line.removeprefix(name)) for line in lines)


def most_at_a_time(spans: list[tuple[datetime, datetime]]) -> int:
    """The most spans that overlap."""
    changes = sorted(change for began, ended in spans for change in [(began, 1), (ended, -1)])
    return max(itertools.accumulate(change for _, change in changes))


async def span_of(client: Client, workflow_id: str) -> tuple[datetime, datetime]:
    """From the start of a workflow's first task to its end."""
    events = (await client.get_workflow_handle(workflow_id).fetch_history()).events
    first = next(e for e in events if e.HasField("workflow_task_started_event_attributes"))
    return first.event_time.ToDatetime(), events[-1].event_time.ToDatetime()


async def test_limits_hold_through_a_kill_a_split_and_a_restore(tmp_path: pathlib.Path) -> None:
    """Never more than the limits run at a time, all workflows end, and no permit is left."""
    backup, steps = tmp_path / "backup", Steps()
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    ids = [(customer, f"{customer}-{n}") for n in range(ORDERS) for customer in CUSTOMERS]
    with make(tmp_path / "old") as old:
        victim = old.leader_of_most()
        survivor = old.others(victim)[0]
        client = await Client.connect(survivor.address)
        set_limit(old, QUEUE_MAX, "--task-queue", QUEUE)
        set_limit(old, ACTIVITIES_MAX, "--task-queue", QUEUE, "--by-fairness-key")
        for customer, workflow_id in ids:
            await client.start_workflow(
                Order.run,
                customer,
                id=workflow_id,
                task_queue=QUEUE,
                task_timeout=TIMEOUT,
                priority=Priority(fairness_key=customer),
            )
        # This limit finds the workflows in the backlog.
        set_limit(old, WORKFLOWS_MAX, "--workflow-type", "Order", "--by-fairness-key")
        waiters = len(CUSTOMERS) * (ORDERS - WORKFLOWS_MAX)
        until(lambda: permits(old, "waiting") == waiters, lambda: f"{permits(old, 'waiting')} wait")
        async with steps.worker(client):
            await steps.do(10)
            victim.kill9()
            await steps.do(10)
            await asyncio.to_thread(old.start)
            split = asyncio.to_thread(works, survivor.address, "split")
            await asyncio.gather(split, steps.do(10))
            copy = asyncio.to_thread(works, survivor.address, "backup", "--to", str(backup))
            await asyncio.gather(copy, steps.do(10))
            assert permits(old, "waiting") > 0, "the backup was to have waiters"

    with make(tmp_path / "new") as new:
        works(new.nodes[0].address, "restore", "--from", str(backup))
        works(new.nodes[0].address, "promote")
        client = await Client.connect(new.nodes[1].address)
        steps.allowed = 1_000_000
        async with steps.worker(client):
            ends = [client.get_workflow_handle(workflow_id).result() for _, workflow_id in ids]
            await asyncio.wait_for(asyncio.gather(*ends), PATIENCE)
        all_steps = [span for spans in steps.spans.values() for span in spans]
        assert 1 < most_at_a_time(all_steps) <= QUEUE_MAX
        for customer in CUSTOMERS:
            assert most_at_a_time(steps.spans[customer]) == ACTIVITIES_MAX
            orders = [await span_of(client, f"{customer}-{n}") for n in range(ORDERS)]
            assert most_at_a_time(orders) == WORKFLOWS_MAX

        def left() -> float:
            return permits(new, "holding") + permits(new, "waiting")

        until(lambda: left() == 0, lambda: f"{left()} permits are left")
    for node in old.nodes + new.nodes:
        assert not [m for m in node.messages() if "panic" in m], node.tail()
