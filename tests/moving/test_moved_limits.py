"""No waiter of a concurrency limit gets the place of a holder that the same command imports."""

from __future__ import annotations

import asyncio
import pathlib
from collections.abc import AsyncIterator
from typing import Any

import pytest
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import Client, WorkflowHandle
from temporalio.common import Priority
from temporalio.workflow import ParentClosePolicy

from helpers import await_event, working
from pair import Pair
from permit_holders import CUSTOMER, Gate, Holder, begins, of_customer, order
from support.concurrency_limits import Limits, Refused
from support.moving.history_files import bring, everspan
from support.moving.schedules import Move, moving
from support.polling import eventually
from support.rpcs import reset_request

QUEUE = "limited"
BY_CUSTOMER = {"by_attribute": CUSTOMER.name}
BARRIER = {"workflow_type": "everspan import"}
BY_KEY = {"task_queue": QUEUE, "by_fairness_key": True}


async def start(client: Client, name: str, customer: str, **options: Any) -> WorkflowHandle:
    attributes = of_customer(customer)
    return await client.start_workflow(
        Holder.run, id=name, task_queue=QUEUE, search_attributes=attributes, **options
    )


async def schedule(handle: WorkflowHandle, name: str, key: str) -> None:
    await order(handle, "activities", [name], key, {})

    async def is_pending() -> bool:
        pending = (await handle.describe()).raw_description.pending_activities
        return any(one.activity_id == name for one in pending)

    await eventually(is_pending, f"the activity {name}")


@pytest.fixture
async def move(pair: Pair, name: str) -> AsyncIterator[Move]:
    """Two holders, each with a running activity and one that needs the place of the other's.

    So no order of the runs is right. The holder `a` has become the customer `c` since it began.
    """
    async with moving(pair, name) as made:
        old = made.old
        keyword = {CUSTOMER.name: IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD}
        for client in old, made.new:
            request = AddSearchAttributesRequest(namespace=name, search_attributes=keyword)
            await client.operator_service.add_search_attributes(request)
        async with working(old, QUEUE, [Holder]):
            holders = {key: await start(old, key, key) for key in "ab"}
            await begins(holders["a"])
            await order(holders["a"], "become", "c")
            for key, holder in holders.items():
                await schedule(holder, f"runs-{key}", key)
                poll = api.PollActivityTaskQueueRequest(namespace=name, task_queue={"name": QUEUE})
                assert (await old.workflow_service.poll_activity_task_queue(poll)).task_token
            await schedule(holders["a"], "waits-b", "b")
            await schedule(holders["b"], "waits-a", "a")
        for key in "abc":
            await start(old, f"new-{key}", key)

        async def is_listed() -> bool:
            return (await old.count_workflows()).count == 5

        await eventually(is_listed, "the workflows in the list")
        yield made


def limits_of(move: Move, *scopes: dict[str, Any]) -> Limits:
    """Gives each scope one place on the new server."""
    limits = Limits(move.pair.new.http, move.namespace)
    for scope in scopes:
        limits.set(1, **scope)
    return limits


async def check_workflows(limits: Limits) -> None:
    for key in "ab":
        await Gate(limits, key, BY_CUSTOMER).has([key], [f"new-{key}"])
    await Gate(limits, "c", BY_CUSTOMER).has(["new-c"])


@pytest.mark.parametrize(
    "kills",
    [
        [],
        [("TerminateWorkflowExecution", 1), ("ListConcurrencyLimits", 3)],
        [("SetConcurrencyLimit", 2), ("RemoveConcurrencyLimit", 2)],
    ],
    ids=["at once", "killed while it copies", "killed while it counts"],
)
async def test_holders_keep_their_places(move: Move, kills: list[tuple[str, int]]) -> None:
    limits = limits_of(move, BY_CUSTOMER, BY_KEY)
    for rpc, count in kills:
        await move.kill_after(rpc, count)
        assert [one["places"] for one in limits.all()] == [1, 1]

    report = await move.run()

    assert (report["runs"], report["verified"], report["warnings"]) == (5, 5, [])
    await check_workflows(limits)
    for key in "ab":
        await Gate(limits, key, BY_KEY).has([f"runs-{key}"], [f"waits-{key}"])
    assert len(limits.all()) == 2
    with pytest.raises(Refused, match="there is no"):
        limits.gate(**BARRIER)


async def test_an_undo_removes_the_limit_of_a_killed_move(move: Move) -> None:
    limits = limits_of(move, BY_CUSTOMER)
    await move.kill_after("SetConcurrencyLimit", 2)
    assert limits.gate(**BARRIER) and len(limits.all()) == 1

    await move.run("--undo", fails=True)

    assert len(limits.all()) == 1
    with pytest.raises(Refused, match="there is no"):
        limits.gate(**BARRIER)


async def test_a_reset_run_without_a_task_joins_the_line(move: Move) -> None:
    limits = limits_of(move, BY_CUSTOMER)
    waiter = await move.old.start_workflow(
        Holder.run, id="reset", task_queue="other", search_attributes=of_customer("b")
    )
    async with working(move.old, "other", [Holder]):
        await begins(waiter)
        await order(waiter, "complete")
        await waiter.result()
    last_task = (await waiter.fetch_history()).events[-2].event_id
    await move.old.workflow_service.reset_workflow_execution(
        reset_request("reset", last_task, namespace=move.namespace)
    )

    await move.run()

    await Gate(limits, "b", BY_CUSTOMER).has(["b"], ["new-b", "reset"])


async def test_a_run_that_has_not_begun_holds_places_until_it_is_deleted(move: Move) -> None:
    limits = limits_of(move, BY_CUSTOMER)
    await move.kill_after("RemoveConcurrencyLimit", 1)
    limits.set(1, **BY_KEY)
    gates = Gate(limits, "a", BY_CUSTOMER), Gate(limits, "a", BY_KEY)
    await gates[0].has(["a"])
    await gates[1].has(["runs-a"])

    await move.new.workflow_service.delete_workflow_execution(
        api.DeleteWorkflowExecutionRequest(
            namespace=move.namespace, workflow_execution={"workflow_id": "a"}
        )
    )
    for gate in gates:
        await gate.has([])


async def test_the_files_of_waiters_begin_last(move: Move, tmp_path: pathlib.Path) -> None:
    limits = limits_of(move, BY_CUSTOMER)
    source = ["--address", move.pair.old.address, "--namespace", move.namespace]
    files = [tmp_path / name for name in ("new-a", "new-b", "new-c", "a", "b")]
    for file in files:
        everspan("export", *source, "--workflow-id", file.name, file)

    bring(move.new, "--begin", *files)

    await check_workflows(limits)


async def test_the_limits_of_the_old_server_come_along(move: Move) -> None:
    old, new = Limits(move.pair.old.http, move.namespace), limits_of(move, BY_KEY)
    old.set(1, **BY_CUSTOMER)
    old.set(5, **BY_KEY)
    rate = {"starts": 5, "periodMs": "1000"}
    old.call("SetConcurrencyLimit", scope={"activity_type": "send"}, rate=rate)
    old.call("SetConcurrencyLimit", scope={"workflow_type": "Sync"}, keep_newest=True)

    await move.run()

    *plain, paced, debounced = new.all()
    assert [one["places"] for one in plain] == [1, 1]
    assert (paced["scope"], paced["rate"]) == ({"activityType": "send"}, rate)
    assert debounced["keepNewest"]
    await check_workflows(new)


async def test_nobody_passes_the_runs_that_have_yet_to_arrive(move: Move) -> None:
    limits, loop, early = limits_of(move, BY_CUSTOMER), asyncio.get_running_loop(), ["a", "c"]
    await start(move.old, "later-c", "c")

    def start_here(rpc: str, _: bytes) -> None:
        while rpc == "SetConcurrencyLimit" and early:
            key = early.pop()
            started = start(move.new, f"here-{key}", key)
            asyncio.run_coroutine_threadsafe(started, loop).result()

    assert await move.relayed(lambda _: start_here) == 0

    await Gate(limits, "a", BY_CUSTOMER).has(["a"], ["new-a", "here-a"])
    await Gate(limits, "c", BY_CUSTOMER).has(["new-c"], ["later-c", "here-c"])


@pytest.mark.long
async def test_limits_grant_again_after_a_killed_move(move: Move) -> None:
    gate = Gate(limits_of(move, BY_CUSTOMER), "d", BY_CUSTOMER)
    await move.kill_after("SetConcurrencyLimit", 1)
    await start(move.new, "plain", "d")
    urgent = await start(move.new, "urgent", "d", priority=Priority(priority_key=1))
    await gate.has([], ["urgent", "plain"])

    async with working(move.new, QUEUE, [Holder]):
        await begins(urgent)
        await gate.has(["urgent"], ["plain"])


@pytest.mark.parametrize("way", ["move", "files", "new limit"])
async def test_abandoned_descendants_still_borrow(
    move: Move, way: str, tmp_path: pathlib.Path
) -> None:
    async def child(parent: WorkflowHandle, name: str, key: str, queue: str) -> WorkflowHandle:
        options = {"parent_close_policy": ParentClosePolicy.ABANDON, "task_queue": queue}
        await order(parent, "child", name, key, options)
        await await_event(parent, "CHILD_WORKFLOW_EXECUTION_STARTED")
        return move.old.get_workflow_handle(name)

    keys = ["waits", "continues", "skips"]
    async with working(move.old, QUEUE, [Holder]):
        parents = {key: await start(move.old, key, key) for key in keys}
        parents["skips"] = await child(parents["skips"], "between", "skips", QUEUE)
        for key, parent in parents.items():
            await child(parent, f"{key}-child", key, "nobody")
        await order(parents["skips"], "complete")
        await parents["skips"].result()
        await order(parents["continues"], "continue")
        first = move.old.get_workflow_handle("continues", run_id=parents["continues"].result_run_id)
        await await_event(first, "WORKFLOW_EXECUTION_CONTINUED_AS_NEW")
        await begins(move.old.get_workflow_handle("continues"))
    site, client = (move.pair.old, move.old) if way == "new limit" else (move.pair.new, move.new)
    Limits(site.http, move.namespace).set(1, **BY_CUSTOMER)
    if way == "move":
        await move.run()
    elif way == "files":
        source = ["--address", move.pair.old.address, "--namespace", move.namespace]
        everspan("export", *source, tmp_path / "all")
        bring(move.new, "--begin", tmp_path / "all")

    async with working(client, "nobody", [Holder]):
        for key in keys:
            await begins(client.get_workflow_handle(f"{key}-child"))
