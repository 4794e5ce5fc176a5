"""`--rate`: no period has more starts than a limit allows."""

from __future__ import annotations

import asyncio
import pathlib
import re
import uuid
from collections.abc import Iterator
from datetime import timedelta

import pytest
import requests
from rated import CALLS, QUEUE, WORKFLOWS, Rated, assert_within_rate, begin_time
from temporalio.client import Client
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion
from temporalio.worker import WorkerDeploymentConfig

from deployments import Child, Shop, versioning
from helpers import working
from permit_holders import (
    ATTEMPTS,
    HOUR,
    Holder,
    activity_options,
    attempt,
    begins,
    has_begun,
    hold,
    order,
)
from support.harness import Process, process, run_everspan
from support.polling import eventually
from support.rpcs import register_namespace

pytestmark = pytest.mark.everspan


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    folder = tmp_path_factory.mktemp("rates")
    own = process(folder, folder / "data")
    own.environment = {"EVERSPAN_SHARDS_COUNT": "4"}
    with own:
        yield own


@pytest.fixture
async def app(node: Process) -> Rated:
    await register_namespace(await Client.connect(node.address), name := uuid.uuid4().hex)
    return Rated(node, await Client.connect(node.address, namespace=name))


async def test_each_attempt_counts_on_all_task_queues(app: Rated) -> None:
    await app.limit("4/300ms", *CALLS, "--permits", "3")
    async with app.worker("one"), app.worker("two"):
        calls = [await app.start_call(f"call-{n}", 2, ("one", "two")[n % 2]) for n in range(6)]
        await asyncio.gather(*(call.result() for call in calls))
    assert len(app.attempts) >= 18
    assert_within_rate(app.attempts, 4, 0.3)
    await app.has_usage(keyCount=0)


async def test_absent_workers_block_no_queue_and_get_no_burst(app: Rated) -> None:
    await app.limit("2/300ms", *CALLS)
    calls = [await app.start_call(f"call-{n}") for n in range(8)]
    async with app.worker("other"):
        # This starts only after the first two have given up their starts, several periods later.
        await (await app.start_call("other", queue="other")).result()
    async with app.worker():
        await asyncio.gather(*(call.result() for call in calls))
    assert_within_rate(app.attempts, 2, 0.3)


async def test_waiters_keep_their_order_behind_work_that_never_ends(app: Rated) -> None:
    async with app.worker():
        await begins(await app.start("before the limit"))
        await app.limit("1/1h", *WORKFLOWS)
        await begins(first := await app.start("first", request_eager_start=True))
        queued = [await app.start(f"queued-{n}", request_eager_start=True) for n in range(3)]
        urgent = await app.start("urgent", rank=1)
        await begins(await app.start("other key", "b"))
        await app.has_usage(waiterCount=4)
        # Only the next in line fits into each larger rate.
        for count, handle in enumerate([urgent, queued[0]], 2):
            await app.limit(f"{count}/1h", *WORKFLOWS)
            await begins(handle)
            await app.has_usage(waiterCount=5 - count)
        await app.limit("1/300ms", *WORKFLOWS)
        times = [await begin_time(handle) for handle in [first, urgent, *queued]]
    assert times == sorted(times)
    assert_within_rate(times[2:], 1, 0.3)


async def test_a_child_counts_and_a_continuation_does_not(app: Rated) -> None:
    await app.limit("1/1h", *WORKFLOWS, "--permits", "1")
    # A run that ends before a worker has received it uses no start.
    unused = await app.start("unused")
    await app.has_usage(holderCount=1)
    await unused.terminate()
    async with app.worker():
        parent = await app.start("parent")
        await order(parent, "continue")

        async def has_continued() -> bool:
            return (await parent.describe()).run_id != parent.first_execution_run_id

        await eventually(has_continued)
        await order(parent, "child", "child", None, {})
        await app.has_usage(waiterCount=1)
        await app.expected_start("child")
        await app.limit("unlimited", *WORKFLOWS)
        await begins(app.client.get_workflow_handle("child"))


async def test_the_activities_of_a_workflow_wait_for_their_key(app: Rated) -> None:
    await app.limit("1/1h", "--activity-type", "hold", "--by-fairness-key")
    first, second, other = (uuid.uuid4().hex for _ in range(3))
    async with app.worker():
        caller = await app.start("caller")
        await order(caller, "activities", [first, second], "a", {})
        await order(caller, "activities", [other], "b", {})
        await attempt(first)
        await attempt(other)
        assert await app.expected_start("caller") > await begin_time(caller) + HOUR
    assert second not in ATTEMPTS


async def test_work_under_two_rates_keeps_both(app: Rated) -> None:
    await app.limit("4/700ms", *CALLS)
    await app.limit("2/250ms", "--task-queue", QUEUE)
    async with app.worker():
        calls = [await app.start_call(f"call-{n}") for n in range(10)]
        await asyncio.gather(*(call.result() for call in calls))
    assert_within_rate(app.attempts, 4, 0.7)
    assert_within_rate(app.attempts, 2, 0.25)


async def test_a_quota_with_two_rates_and_a_plan_for_one_key(app: Rated) -> None:
    await app.limit("2/500ms", "--rate", "4/2s", *WORKFLOWS)
    await app.command("limits", "concurrency", "override", *WORKFLOWS, "--key=gold", "--rate=1/day")
    gold = [await app.start(f"gold-{n}", "gold") for n in range(2)]
    async with app.worker():
        handles = [await app.start(f"free-{n}") for n in range(6)]
        starts = [await begin_time(handle) for handle in handles]
        await begin_time(gold[0])
        assert await app.expected_start("gold-1") > max(starts) + timedelta(hours=23)
    assert_within_rate(starts, 2, 0.5)
    assert_within_rate(starts, 4, 2)


async def test_a_run_that_cannot_change_versions_blocks_no_others(node: Process) -> None:
    app = Rated(node, await Client.connect(node.address))
    shop, scope = Shop(app.client, QUEUE), ("--activity-type", "hold")
    await app.limit("1/1h", *scope, "--permits", "0")
    version = WorkerDeploymentVersion(QUEUE, "1")
    config = WorkerDeploymentConfig(version, True, VersioningBehavior.AUTO_UPGRADE)
    async with working(app.client, QUEUE, [Holder], [hold], deployment_config=config):
        await eventually(lambda: shop.has("1", QUEUE))
        await shop.current("1")
        await order(broken := await app.start("broken"), "activities", ["blocked"], "a", {})
        await app.has_usage(waiterCount=1)

    async def is_changing() -> bool:
        return (await versioning(broken)).HasField("version_transition")

    # This version lacks the workflow type.
    config = WorkerDeploymentConfig(WorkerDeploymentVersion(QUEUE, "2"), True)
    async with working(app.client, QUEUE, [Child], [hold], deployment_config=config):
        await eventually(lambda: shop.has("2", QUEUE))
        await shop.current("2")
        await order(broken, "complete")
        await eventually(is_changing)
        name = uuid.uuid4().hex
        await app.client.start_activity(
            hold, id=name, task_queue=QUEUE, **activity_options("a", {})
        )
        await app.limit("1/1h", *scope, "--permits", "unlimited")
        await attempt(name)


async def test_a_waiter_is_not_stuck_and_waits_through_a_crash(tmp_path: pathlib.Path) -> None:
    node = process(tmp_path, tmp_path / "data")
    # Any other queue counts as stalled at once.
    node.environment = {
        "EVERSPAN_LIMITS_LINE_STALL_MS_MAX": "0",
        "EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1",
    }
    with node:
        app = Rated(node, await Client.connect(node.address))
        await app.limit("1/1h", *WORKFLOWS)
        async with app.worker():
            began = await begin_time(await app.start("first"))
        second, third = await app.start("second"), await app.start("third")
        await app.has_usage(waiterCount=2)
        node.kill9()
        node.start()
        assert began + HOUR < await app.expected_start("second") < began + 2 * HOUR
        assert began + 2 * HOUR < await app.expected_start("third") < began + 3 * HOUR

        waiting = "Waiting for the rate of limit 1/a (1 start per 1h); "
        assert f"Not stuck: {waiting}the next starts in about" in await app.command("stuck")
        for words in (["stuck"], ["workflow", "describe"]):
            assert f"{waiting}it starts in about" in await app.command(*words, "-w", "third")
        assert await app.command("stuck", "-w", "first") == "Workflow first is not stuck"
        assert "not found" in await app.command("stuck", "-w", "missing", code=1)

        def page() -> str:
            return requests.get(f"http://{node.http}/ui/default/workflows/third", timeout=30).text

        await eventually(lambda: re.search(r"in about [12]\sh", page()), page)
        async with app.worker():
            await begins(await app.start("other key", "b"))
            assert not await has_begun(second)
            await app.command("limits", "concurrency", "remove", "--limit", "1")
            await begins(third)


async def test_a_run_behind_others_is_stuck_without_a_worker(tmp_path: pathlib.Path) -> None:
    node = process(tmp_path, tmp_path / "data")
    node.environment = {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1"}
    with node:
        app = Rated(node, await Client.connect(node.address))
        await app.limit("1/1h", *WORKFLOWS)
        for name in ("first", "second", "third"):
            await app.start(name)

        def report() -> str:
            return run_everspan("stuck", "-w", "third", "--address", node.address).stdout

        await eventually(lambda: "No worker" in report(), report)


async def test_waiters_raise_no_gauge_of_an_alert(tmp_path: pathlib.Path) -> None:
    node = process(tmp_path, tmp_path / "data")
    node.environment = {
        "EVERSPAN_LIMITS_LINE_STALL_MS_MAX": "0",
        "EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1",
    }

    def gauges() -> dict[str, int]:
        """The backlog by task queue and the stuck executions by cause, without zeros."""
        text = requests.get(f"http://{node.http}/metrics", timeout=30).text
        series = r'^everspan_(?:task_backlog|stuck_executions)\{.*(?:queue|cause)="(.*?)".* (\d+)$'
        found = re.findall(series, text, re.MULTILINE)
        return {label: int(value) for label, value in found if value != "0"}

    with node:
        app = Rated(node, await Client.connect(node.address))
        for scope in (WORKFLOWS, CALLS):
            await app.limit("1/1h", *scope)
        async with app.worker():
            await order(first := await app.start("first"), "complete")
            await first.result()
            await (await app.start_call("first")).result()
        for name in ("second", "third"):
            await app.start(name)
            await app.start_call(name)
        # This one is stuck. Gauges that count it were measured after the others were queued.
        await app.client.start_workflow("Unlimited", id="stuck", task_queue="unpolled")
        await eventually(lambda: gauges() == {"unpolled": 1, "no_worker": 1}, gauges, every=0.2)
