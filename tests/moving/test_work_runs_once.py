"""A migration repeats no work, and releases none that somebody has paused."""

from __future__ import annotations

import asyncio
import uuid

import pytest
from raw_worker import RawWorker
from temporalio.client import Client
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import WorkflowAlreadyStartedError

from pair import Pair
from support.harness import run_everspan
from support.moving.clients import clients, connect, only
from support.newer_api import Api
from support.polling import eventually
from support.rpcs import register_namespace

pytestmark = pytest.mark.everspan


async def test_closed_workflow_does_not_start_again(pair: Pair, name: str) -> None:
    old, new = await clients(pair)
    policy = WorkflowIDReusePolicy.REJECT_DUPLICATE
    options = {"id": name, "task_queue": "nobody", "id_reuse_policy": policy}
    await (await old.start_workflow("Pay", **options)).terminate()
    assert pair.run(*only(name))["closed"] == 1
    with pytest.raises(WorkflowAlreadyStartedError):
        await new.start_workflow("Pay", **options)


async def running(client: Client, name: str) -> tuple[RawWorker, bytes]:
    """A workflow whose activity a worker has taken, and the task's token."""
    worker = RawWorker(client, name)
    await worker.start()
    await worker.decide(worker.activity("transfer"))
    return worker, await worker.take_activity()


async def test_workflow_moves_when_its_activity_has_finished(pair: Pair, name: str) -> None:
    """An idle workflow does not wait for it. One whose activity never finishes stays."""
    old, new = await clients(pair)
    worker, token = await running(old, f"{name}-brief")
    endless, endless_token = await running(old, f"{name}-endless")
    await old.start_workflow("Any", id=f"{name}-idle", task_queue="nobody")
    migration = asyncio.create_task(asyncio.to_thread(pair.run, *only(name), fails=True))

    async def has_idle() -> bool:
        return (await new.count_workflows(f"WorkflowId = '{name}-idle'")).count == 1

    await eventually(has_idle)
    await worker.call("RespondActivityTaskCompleted", task_token=token)
    report = await migration
    [refusal] = report["refusals"]
    assert report["runs"] == 2 and refusal["workflow_id"] == f"{name}-endless"
    assert "is running" in refusal["reason"] and "--async-activity" in refusal["reason"]
    await endless.call("RespondActivityTaskCompleted", task_token=endless_token)
    assert pair.run(*only(name))["runs"] == 1
    for suffix in ("brief", "endless"):
        moved = await new.get_workflow_handle(f"{name}-{suffix}").describe()
        assert not moved.raw_description.pending_activities


async def test_pauses_and_rules_hold_on_the_new_server(pair: Pair) -> None:
    name = f"paused-{uuid.uuid4()}"
    await register_namespace(await Client.connect(pair.old.address), name)
    old, new = (Api(server.address, name) for server in (pair.old, pair.new))
    target = ("--activity-type", "step", "-n", name)
    run_everspan(
        "pause", *target, "--reason", "too much", "--address", pair.old.address, check=True
    )
    rule = {
        "id": "refunds",
        "activity_start": {"predicate": "ActivityType = 'refund'"},
        "actions": [{"activity_pause": {}}],
    }
    old.call("CreateWorkflowRule", spec=rule)
    worker = RawWorker(await connect(pair.old.address, name), name)
    await worker.start()
    await worker.decide(worker.activity("held"))
    for flags in (["--plan"], []):
        _, pause, copied = pair.run("--namespace", name, *flags)["settings"]
        assert "pause" in pause and copied == "workflow rule refunds"
    assert pair.run("--namespace", name)["settings"] == []
    assert [one.spec.id for one in new.call("ListWorkflowRules").rules] == ["refunds"]
    stuck = run_everspan("stuck", "-n", name, "--address", pair.new.address)
    assert "too much" in stuck.stdout, stuck
    run_everspan("resume", *target, "--address", pair.new.address, check=True)
    assert await RawWorker(await connect(pair.new.address, name), name).take_activity()
