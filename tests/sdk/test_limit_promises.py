"""Ordinary set-ups of concurrency limits: no excess, no idle place, and the order of the line."""

from __future__ import annotations

import asyncio
import json
import pathlib
import subprocess
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from itertools import pairwise
from typing import Any, AsyncIterator

import pytest
import pytest_asyncio
from temporalio import activity, workflow
from temporalio.api.workflowservice import v1 as api
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleBackfill,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    ScheduleSpec,
    ScheduleState,
    WorkflowFailureError,
    WorkflowHandle,
)
from temporalio.common import PinnedVersioningOverride, Priority, WorkerDeploymentVersion
from temporalio.service import RPCError
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner

import deployments
from helpers import PATIENCE, await_event, kinds, working
from permit_holders import (
    HOUR,
    Gate,
    Holder,
    attempt,
    begins,
    has_begun,
    hold,
    of_customer,
    order,
    reset,
)
from support.concurrency_limits import Limits
from support.harness import Process, binary, process
from support.polling import eventually
from support.stored import stored_case
from support.timing import long_case

pytestmark = pytest.mark.everspan

QUEUE = "q"
BY_KEY = {"by_fairness_key": True}
JOBS = {"workflow_type": "Job"}
# Workflow IDs on the two sides of a ramp of 50%.
RAMPED, UNRAMPED = ["job-0", "job-1"], ["job-3", "job-4"]
# The worker's own record of what it ran.
BEGAN: list[str] = []


@activity.defn
async def note(name: str) -> None:
    BEGAN.append(name)


@workflow.defn
class Job:
    @workflow.run
    async def run(self, count: int = 1) -> None:
        name = workflow.info().workflow_id
        await asyncio.gather(
            *(
                workflow.execute_activity(note, name, start_to_close_timeout=HOUR)
                for _ in range(count)
            )
        )


@workflow.defn
class Parent:
    """Runs the children that a signal names."""

    children: tuple[str, int] | None = None

    @workflow.signal
    def spawn(self, kind: str, count: int) -> None:
        self.children = kind, count

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: self.children is not None)
        (kind, count), name = self.children, workflow.info().workflow_id
        await asyncio.gather(
            *[workflow.execute_child_workflow(kind, id=f"{name}/{n}") for n in range(count)]
        )


@workflow.defn
class Ship:
    @workflow.run
    async def run(self) -> None:
        try:
            await workflow.wait_condition(lambda: False)
        except asyncio.CancelledError:
            await workflow.execute_activity(note, "give back", start_to_close_timeout=HOUR)
            raise


@workflow.defn
class Reserve:
    @workflow.run
    async def run(self) -> None:
        workflow.continue_as_new(workflow=Ship.run)


@dataclass
class Shop:
    client: Client
    limits: Limits
    server: Process

    async def limit(self, places: int, **scope: Any) -> Gate:
        await asyncio.to_thread(self.limits.set, places, **scope)
        return Gate(self.limits, "a" if "by_fairness_key" in scope else "", scope)

    async def start(
        self, kind: str, name: str, key: str = "a", priority: int = 3, **options: Any
    ) -> WorkflowHandle:
        options = {"task_queue": QUEUE, "priority": Priority(priority, key), **options}
        await self.client.start_workflow(kind, id=name, **options)
        return self.client.get_workflow_handle(name)

    async def running(self, kind: str, name: str, **options: Any) -> WorkflowHandle:
        handle = await self.start(kind, name, **options)
        await begins(handle)
        return handle


# Release 0.4.0 has started the family of the test that uses it, and ended both "gone".
STORED = "stored"


@pytest_asyncio.fixture
async def shop(tmp_path: pathlib.Path, request: pytest.FixtureRequest) -> AsyncIterator[Shop]:
    """A server without limits, and a worker. A line counts as standing at once."""
    BEGAN.clear()
    settings = getattr(request, "param", {})
    if is_stored := settings == STORED:
        settings = {}
        stored_case("descendants", tmp_path)
    server = process(tmp_path, tmp_path / "data" if is_stored else None)
    server.environment = {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "0"}
    server.environment |= settings
    with server:
        client = await Client.connect(server.address)
        async with working(client, QUEUE, [Job, Parent, Ship, Reserve, Holder], [note, hold]):
            yield Shop(client, Limits(server.http), server)


async def counts(gate: Gate, holders: int, waiters: int) -> dict[str, Any]:
    return await asyncio.to_thread(gate.limits.await_gate, holders, waiters, gate.key, **gate.scope)


async def ran(count: int) -> None:
    await eventually(lambda: len(BEGAN) >= count, f"{count} activities")


@pytest.mark.parametrize("step", [1, -1])
async def test_two_limits_lock_no_customer_out(shop: Shop, step: int) -> None:
    for places, scope in [(1, JOBS), (3, {})][::step]:
        await shop.limit(places, **scope, **BY_KEY)
    parents = [await shop.running("Parent", f"order-{n}") for n in range(3)]
    await shop.start("Job", "alone")
    await counts(Gate(shop.limits, "a", BY_KEY), 3, 1)
    for parent in parents:
        await parent.signal(Parent.spawn, args=["Job", 1])
    await ran(4)


async def test_an_attempt_of_a_canceled_workflow_keeps_its_place(shop: Shop) -> None:
    gate = await shop.limit(1, task_queue=QUEUE, **BY_KEY)
    names = ["export-0", "export-1", "export-2"]
    runs = [await shop.running("Holder", name) for name in names]
    for n, run in enumerate(runs):
        await order(run, "activities", [run.id], "a", {})
        await counts(gate, 1, n)
    # The first replies. The second learns of the end by a heartbeat, and stops without a reply.
    for n, report in enumerate(["complete", "heartbeat"]):
        task = shop.client.get_async_activity_handle(task_token=await attempt(names[n]))
        await runs[n].cancel()
        await await_event(runs[n], "WORKFLOW_EXECUTION_CANCELED")
        await gate.has([names[n]], names[n + 1 :])
        with pytest.raises(RPCError, match="already completed"):
            await getattr(task, report)()
    await attempt(names[2])


async def test_a_limit_on_a_type_keeps_fairness_and_priority(shop: Shop) -> None:
    await shop.limit(2, **JOBS, **BY_KEY)
    whole = await shop.limit(0, **JOBS)
    for n in range(30):
        await shop.start("Job", f"large-{n}", "abc"[n % 3])
    await shop.start("Job", "small", "small")
    await shop.start("Job", "urgent", priority=1)
    await counts(whole, 0, 8)
    await shop.limit(1, **JOBS)
    await ran(8)
    assert BEGAN[0] == "urgent" and "small" in BEGAN[:8]


async def test_a_key_at_its_own_limit_keeps_its_priority(shop: Shop) -> None:
    await shop.limit(1, **JOBS, **BY_KEY)
    whole = await shop.limit(0, **JOBS)
    for n in range(4):
        await shop.start("Job", f"later-{n}", f"other-{n}", priority=5)
        await shop.start("Job", f"urgent-{n}", priority=1)
    await counts(whole, 0, 5)
    await counts(Gate(shop.limits, "a", JOBS | BY_KEY), 1, 3)
    await shop.limit(1, **JOBS)
    await ran(8)
    assert BEGAN[:4] == [f"urgent-{n}" for n in range(4)]


@pytest.mark.parametrize("is_ramped", [False, long_case(True)])
async def test_many_keys_without_workers_hold_up_no_others(shop: Shop, is_ramped: bool) -> None:
    gate = await shop.limit(0, **JOBS)
    # A second for each would outlast the wait below.
    keys = [f"key-{n}" for n in range(int(PATIENCE) + 10)]
    await asyncio.gather(*(shop.start("Job", key, key, task_queue="idle") for key in keys))
    await shop.start("Job", "polled", priority=5)
    await counts(gate, 0, len(keys) + 1)
    if is_ramped:
        deployment = deployments.Shop(shop.client, "idle")
        async with deployment.workers("1"):
            pass
        await deployment.ramp("1", 100)
    await shop.limit(1, **JOBS)
    await eventually(lambda: BEGAN, "the polled workflow", timeout=PATIENCE)


@pytest.mark.parametrize("is_same_chain", [True, False])
async def test_a_child_borrows_after_its_parents_run_is_gone(
    shop: Shop, is_same_chain: bool
) -> None:
    parent = await shop.running("Holder", "parent")
    first = {"workflow_id": "parent", "run_id": (await parent.describe()).run_id}
    options = {"task_queue": "later", "parent_close_policy": workflow.ParentClosePolicy.ABANDON}
    await order(parent, "child", "child", None, options)
    await await_event(parent, "CHILD_WORKFLOW_EXECUTION_STARTED")
    if not is_same_chain:
        await parent.terminate()
        await shop.running("Holder", "parent")
    latest = shop.client.get_workflow_handle("parent", run_id=(await parent.describe()).run_id)
    await order(parent, "continue")
    await await_event(latest, "WORKFLOW_EXECUTION_CONTINUED_AS_NEW")
    await begins(parent)
    await shop.client.workflow_service.delete_workflow_execution(
        api.DeleteWorkflowExecutionRequest(namespace="default", workflow_execution=first)
    )
    with pytest.raises(RPCError):
        await shop.client.get_workflow_handle(**first).describe()
    gate = await shop.limit(1, workflow_type="Holder")
    async with working(shop.client, "later", [Holder]):
        if not is_same_chain:
            await gate.has(["parent"], ["child"])
            await parent.terminate()
        await begins(shop.client.get_workflow_handle("child"))


@pytest.mark.parametrize(
    ("shop", "step"),
    [({}, "none"), ({}, "continue"), ({}, "reset"), (STORED, "upgrade")],
    indirect=["shop"],
)
async def test_a_descendant_borrows_past_deleted_ancestors(shop: Shop, step: str) -> None:
    handle = shop.client.get_workflow_handle

    async def spawn(parent: str, name: str, queue: str = QUEUE) -> None:
        options = {"task_queue": queue, "parent_close_policy": workflow.ParentClosePolicy.ABANDON}
        await order(handle(parent), "child", name, None, options)
        await eventually(lambda: has_child(parent, name), f"the start of {name}")

    async def has_child(parent: str, name: str) -> bool:
        children = (await handle(parent).describe()).raw_description.pending_children
        return any(one.workflow_id == name and one.run_id for one in children)

    async def changes() -> list[int]:
        return [(await handle(x).describe()).raw_info.state_transition_count for x in heirs]

    async def have_both_answers() -> bool:
        return all(new >= old + 2 for new, old in zip(await changes(), before, strict=True))

    heirs = ["heir-0", "heir-1"]
    if step != "upgrade":
        await shop.running("Holder", "root")
        for parent, name in pairwise(["root", "lender", "gone", "gone too"]):
            await spawn(parent, name)
        await spawn("root", "uncle")
        await spawn("uncle", "cousin", "later")
    for name in [] if step == "upgrade" else heirs:
        await spawn("gone too", name, "later" if step == "none" else QUEUE)
        if step == "continue":
            first = handle(name, run_id=(await handle(name).describe()).run_id)
            await order(first, "move", "later")
            await await_event(first, "WORKFLOW_EXECUTION_CONTINUED_AS_NEW")
        elif step == "reset":
            await begins(handle(name))
            await handle(name).terminate()
    if step == "upgrade":
        before = json.loads((shop.server.data_dir.parent / "facts.json").read_text())["changes"]
        await eventually(have_both_answers, "the answers of the root and the parent")
    for name in "root", "uncle", "gone", "gone too":
        await shop.client.workflow_service.delete_workflow_execution(
            api.DeleteWorkflowExecutionRequest(
                namespace="default", workflow_execution={"workflow_id": name}
            )
        )
        with pytest.raises(RPCError):
            await handle(name).describe()
    gate = await shop.limit(1, workflow_type="Holder")
    if step == "reset":
        for name in heirs:
            await reset(shop.client, handle(name))

    async def borrowers() -> list[str]:
        return [name for name in heirs if "WORKFLOW_TASK_COMPLETED" in await kinds(handle(name))]

    async with working(shop.client, "later", [Holder]):
        while heirs:
            (name,) = await eventually(borrowers, "a loan")
            holders = (await counts(gate, 1, len(heirs)))["holders"]
            assert {one["workflowId"] for one in holders} == {"lender", name}
            heirs.remove(name)
            await handle(name).terminate()
        await gate.has(["lender"], ["cousin"])


async def test_a_parent_lends_its_place_to_one_child_at_a_time(shop: Shop) -> None:
    gate = await shop.limit(2, **BY_KEY)
    parent = await shop.running("Parent", "root")
    await parent.signal(Parent.spawn, args=["Holder", 12])
    for waiters in range(10, -1, -2):
        holders = {one["workflowId"] for one in (await counts(gate, 2, waiters))["holders"]}
        assert len(holders) == 3
        for name in holders - {"root"}:
            child = shop.client.get_workflow_handle(name)
            await order(child, "complete")
            await child.result()
    await parent.result()


async def test_a_canceled_waiter_compensates_and_replays(shop: Shop) -> None:
    gate = await shop.limit(1, workflow_type="Ship")
    holder = await shop.running("Ship", "holder")
    await shop.start("Ship", "earlier")
    waiter = await shop.start("Reserve", "waiter")
    await gate.has(["holder"], ["earlier", "waiter"])
    await waiter.cancel()
    await gate.has(["holder"], ["waiter", "earlier"])
    await holder.terminate()
    with pytest.raises(WorkflowFailureError):
        await waiter.result()
    assert BEGAN == ["give back"]
    replayer = Replayer(workflows=[Ship], workflow_runner=UnsandboxedWorkflowRunner())
    await replayer.replay_workflow(await waiter.fetch_history())


async def test_a_throttled_customer_leaves_the_places_to_others(shop: Shop) -> None:
    async def set_rate(rate: float) -> None:
        request = api.UpdateTaskQueueConfigRequest(
            namespace="default",
            task_queue=QUEUE,
            task_queue_type="TASK_QUEUE_TYPE_ACTIVITY",
            update_fairness_key_rate_limit_default={"rate_limit": {"requests_per_second": rate}},
        )
        await shop.client.workflow_service.update_task_queue_config(request)

    await shop.limit(3, task_queue=QUEUE)
    await set_rate(0.001)
    await shop.start("Job", "large", arg=10)
    await ran(1)
    await shop.start("Job", "small", "small")
    await eventually(lambda: "small" in BEGAN, "the other customer's activity")
    await set_rate(1_000)
    await ran(11)


async def test_a_version_without_workers_leaves_the_places_to_others(shop: Shop) -> None:
    await shop.limit(1, **JOBS)
    options = {
        "deployment_name": "shop",
        "build_id": "1",
        "worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED",
    }
    poll = api.PollWorkflowTaskQueueRequest(
        namespace="default", task_queue={"name": QUEUE}, deployment_options=options
    )
    # The version's only poll.
    await shop.client.workflow_service.poll_workflow_task_queue(poll, timeout=timedelta(seconds=3))
    pinned = PinnedVersioningOverride(WorkerDeploymentVersion("shop", "1"))
    for n in range(3):
        await shop.start("Job", f"pinned-{n}", versioning_override=pinned)
    await shop.start("Job", "current")
    await ran(1)
    assert BEGAN == ["current"]


@pytest.mark.parametrize("yields_first", [False, True])
async def test_a_ramp_to_a_version_without_workers_holds_up_no_others(
    shop: Shop, yields_first: bool
) -> None:
    await shop.limit(1, **BY_KEY)
    deployment = deployments.Shop(shop.client, "ramped")
    async with deployment.workers("1"):
        pass
    if not yields_first:
        await deployment.ramp("1", 50)
    for name in RAMPED + UNRAMPED:
        await shop.start("Job", name, task_queue="ramped")
        await eventually(lambda: shop.limits.gate("a", **BY_KEY)["holders"], "the first grant")
    if yields_first:
        await (await shop.start("Job", "passer", arg=0)).result()
        await deployment.ramp("1", 50)
    async with working(shop.client, "ramped", [Job], [note]):
        await ran(len(UNRAMPED))
    assert sorted(BEGAN) == UNRAMPED


async def test_a_reset_of_a_closed_descendant_borrows_again(shop: Shop) -> None:
    gate = await shop.limit(1, **BY_KEY)
    family = [await shop.running("Holder", "root")]
    for name in "child", "grandchild":
        await order(family[-1], "child", name, None, {})
        await await_event(family[-1], "CHILD_WORKFLOW_EXECUTION_STARTED")
        family.append(shop.client.get_workflow_handle(name))
        await begins(family[-1])
    for member in family[:0:-1]:
        await member.terminate()
    await shop.start("Holder", "stranger")
    for member in family[1:]:
        await gate.has(["root"], ["stranger"])
        await reset(shop.client, member)
        await begins(member)
        await gate.has(["root", member.id], ["stranger"])
        await member.terminate()


async def test_a_move_to_a_queue_without_workers_yields_the_place(shop: Shop) -> None:
    gate = await shop.limit(1, workflow_type="Holder")
    moved = await shop.running("Holder", "moved")
    await order(moved, "move", "later")
    other = await shop.running("Holder", "other")
    async with working(shop.client, "later", [Holder]):
        await gate.has(["other"], ["moved"])
        assert not await has_begun(moved)
        await other.terminate()
        await begins(moved)


async def test_no_holder_starts_without_places(shop: Shop) -> None:
    gate = await shop.limit(1, **JOBS)
    job = await shop.start("Job", "job", task_queue="later")
    await gate.has(["job"])
    await shop.limit(0, **JOBS)
    async with working(shop.client, "later", [Job], [note]):
        await gate.has([], ["job"])
        assert not await has_begun(job)
        await shop.limit(1, **JOBS)
        await ran(1)


async def test_children_and_backfills_keep_their_order(shop: Shop) -> None:
    # The gate is closed at first, so that the test does not depend on the speed of messages.
    gate = await shop.limit(0, **JOBS)
    await shop.start("Parent", "child", start_signal="spawn", start_signal_args=["Job", 8])
    await counts(gate, 0, 8)
    action = ScheduleActionStartWorkflow(
        "Job", id="hour", task_queue=QUEUE, priority=Priority(3, "a")
    )
    spec, start = (
        ScheduleSpec(intervals=[ScheduleIntervalSpec(HOUR)]),
        datetime(2020, 1, 1, 0, 1, tzinfo=timezone.utc),
    )
    backfill = ScheduleBackfill(start, start + 8 * HOUR, ScheduleOverlapPolicy.ALLOW_ALL)
    await shop.client.create_schedule(
        "hours", Schedule(action, spec, state=ScheduleState(paused=True)), backfill=[backfill]
    )
    await counts(gate, 0, 16)
    await shop.limit(1, **JOBS)
    await ran(16)
    assert BEGAN == sorted(BEGAN)


@pytest.mark.parametrize(
    ("shop", "standing"),
    [({}, "places_held"), ({"EVERSPAN_LIMITS_LINE_STALL_MS_MAX": "0"}, "line_stalled")],
    indirect=["shop"],
)
async def test_stuck_names_the_holders_of_a_circle(shop: Shop, standing: str) -> None:
    async def reports(**wanted: tuple[str, str]) -> None:
        async def does() -> bool:
            command = [
                binary(),
                "stuck",
                "--json",
                "--address",
                shop.client.service_client.config.target_host,
            ]
            found = json.loads(
                (await asyncio.to_thread(subprocess.run, command, capture_output=True)).stdout
            )
            lines = found.get("groups", [])
            if standing == "places_held":
                lines += found.get("delays", [])
            lines = [one for one in lines if one["cause"] in ("deadlock", standing)]
            for one in lines:
                assert ("--workflow-type" in one["message"]) == (one["cause"] == "deadlock")
                one["detail"] = ", ".join(sorted(one["detail"].split(", ")))
            return {one["subject"][2:]: (one["cause"], one["detail"]) for one in lines} == wanted

        await eventually(does, f"{wanted}")

    await shop.limit(1, by_attribute="EverspanKeyword")
    one = await shop.running("Holder", "one", search_attributes=of_customer("a"))
    two = await shop.running("Holder", "two", search_attributes=of_customer("b"))
    await order(one, "child", "of one", "b", {})
    await reports(b=(standing, "two"))
    await order(two, "child", "of two", "a", {})
    await reports(a=("deadlock", "one"), b=("deadlock", "two"))
    address = shop.client.service_client.config.target_host
    describe = [binary(), "workflow", "describe", "-w", "of one", "--json", "--address", address]
    [cause] = json.loads(await asyncio.to_thread(subprocess.check_output, describe))["stuck"]
    assert (cause["cause"], cause["detail"]) == ("deadlock", "two")
    await shop.limit(0, by_attribute="EverspanKeyword")
    await reports()
    await shop.limit(1, by_attribute="EverspanKeyword")
    await reports(a=("deadlock", "one"), b=("deadlock", "two"))
    await two.terminate()
    await reports()
    # The first child borrows the permit, and waits for its parent, which waits for the second.
    three = await shop.running("Holder", "three", search_attributes=of_customer("c"))
    await order(three, "child", "watcher", "c", {})
    await order(three, "child", "payment", "c", {})
    await reports(c=("deadlock", "three, watcher"))
