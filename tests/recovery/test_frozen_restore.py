"""A restore with --frozen answers reads, and does nothing else until it is thawed."""

from __future__ import annotations

import asyncio
import json
import pathlib
import time
from datetime import timedelta

import grpc
import pytest
import requests
from temporalio import workflow
from temporalio.api.batch.v1 import BatchOperationSignal
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    DescribeBatchOperationRequest,
    PollWorkflowTaskQueueRequest,
    RegisterNamespaceRequest,
    StartBatchOperationRequest,
    StopBatchOperationRequest,
)
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
)
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

from cluster_commands import everspan, works
from helpers import working
from nodes import PATIENCE
from sites import Sites
from support import harness
from support.polling import eventually
from support.rpc_table import ROWS
from support.rpcs import raises_status

pytestmark = pytest.mark.everspan

NAP = 4
SIGNALLED = 12
SERVING, NOT_SERVING = 1, 2


@workflow.defn
class Nap:
    """Sleeps on a timer."""

    @workflow.run
    async def run(self) -> str:
        """Ends after it."""
        await workflow.sleep(NAP)
        return "awake"


def worker(client: Client) -> Worker:
    """Runs naps."""
    return working(client, "naps", [Nap])


async def everything(client: Client) -> dict[str, object]:
    """What clients can read."""
    listed = sorted([w.id async for w in client.list_workflows()])
    histories = [await client.get_workflow_handle(name).fetch_history() for name in listed]
    batch = DescribeBatchOperationRequest(namespace="default", job_id="batch")
    return {
        "histories": {history.workflow_id: list(history.events) for history in histories},
        "count": (await client.count_workflows()).count,
        "nap": (await client.get_workflow_handle("nap").describe()).status,
        "schedules": [s.id async for s in await client.list_schedules()],
        "actions": (await client.get_schedule_handle("often").describe()).info.num_actions,
        "batch": await client.workflow_service.describe_batch_operation(batch),
    }


async def back_up_work_in_progress(node: harness.Process, backup: pathlib.Path) -> None:
    """A timer, waiting tasks, a schedule and a batch operation are under way."""
    client = await Client.connect(node.address)
    for n in range(SIGNALLED):
        await client.start_workflow("Idle", id=f"idle-{n}", task_queue="idle")
    action = ScheduleActionStartWorkflow("Scheduled", id="scheduled", task_queue="nobody")
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(seconds=1))])
    policy = SchedulePolicy(overlap=ScheduleOverlapPolicy.ALLOW_ALL)
    await client.create_schedule("often", Schedule(action=action, spec=spec, policy=policy))
    async with worker(client):
        nap = await client.start_workflow(Nap.run, id="nap", task_queue="naps")

        async def sleeps() -> bool:
            return (await nap.describe()).history_length >= 5

        await eventually(sleeps)
    await client.start_workflow(Nap.run, id="not-begun", task_queue="naps")
    await client.workflow_service.start_batch_operation(
        StartBatchOperationRequest(
            namespace="default",
            job_id="batch",
            reason="a test",
            visibility_query="WorkflowType = 'Idle'",
            max_operations_per_second=2,
            signal_operation=BatchOperationSignal(signal="hello", identity="test"),
        )
    )
    works(node.address, "backup", "--to", str(backup))


def role(node: harness.Process) -> tuple[str, int, int]:
    """The role by the gauge, the status of /primaryz, and the primary's gRPC health."""
    assert requests.get(f"http://{node.http}/readyz", timeout=10).status_code == 200
    assert harness.health(node.address, timeout=10) == SERVING
    lines = node.metrics().splitlines()
    (gauge,) = [x for x in lines if x.startswith("everspan_cluster_role{") and x.endswith(" 1")]
    primaryz = requests.get(f"http://{node.http}/primaryz", timeout=10)
    assert primaryz.text == gauge.split('"')[1] + "\n"
    health = harness.health(node.address, "everspan.Primary", timeout=10)
    return primaryz.text.strip(), primaryz.status_code, health


def refused_rpcs(node: harness.Process) -> set[str]:
    """The RPCs that refuse an empty request because of the role."""
    with grpc.insecure_channel(node.address) as channel:
        calls = {row.name: channel.unary_unary(row.path).future(b"", timeout=2) for row in ROWS}
        return {name for name, call in calls.items() if "cluster thaw" in (call.details() or "")}


async def assert_refuses_changes(node: harness.Process, client: Client) -> None:
    """Each way to change something names the command that lets the cluster run."""
    nap = client.get_workflow_handle("nap")
    register = RegisterNamespaceRequest(namespace="another")
    for call in (
        client.start_workflow("Idle", id="new", task_queue="idle"),
        nap.signal("hello"),
        nap.terminate(),
        nap.query("state"),
        client.get_schedule_handle("often").trigger(),
        client.workflow_service.register_namespace(register),
    ):
        with raises_status(RPCStatusCode.FAILED_PRECONDITION, match="everspan cluster thaw"):
            await call
    polls = {f"Poll{kind}TaskQueue" for kind in ("Workflow", "Activity", "Nexus")}
    changes = {row.name for row in ROWS if not row.reads}
    in_memory = {"RecordWorkerHeartbeat", "ShutdownWorker"}
    assert refused_rpcs(node) == changes - polls - in_memory - {"StopBatchOperation"} | {
        "QueryWorkflow"
    }
    base = f"http://{node.http}"
    reply = requests.post(f"{base}/api/v1/namespaces/default/workflows/nap/terminate", json={})
    assert reply.status_code == 400 and "everspan cluster thaw" in reply.text
    # A Nexus caller must try again, or its call would be lost.
    reply = requests.post(f"{base}/namespaces/default/task-queues/q/nexus-services/s/o", timeout=10)
    assert reply.status_code == 503 and "everspan cluster thaw" in reply.text


async def test_nothing_moves_until_the_thaw(tmp_path: pathlib.Path) -> None:
    """Also after a restart, and with a worker that polls all the time."""
    backup = tmp_path / "backup"
    old, new = harness.process(tmp_path), harness.process(tmp_path, tmp_path / "data")
    old.start()
    new.start()
    try:
        await back_up_work_in_progress(old, backup)
        due = time.monotonic() + NAP
        old.kill9()
        assert role(new) == ("primary", 200, SERVING)
        assert "was not frozen" in works(new.address, "thaw")
        said = works(new.address, "restore", "--from", str(backup))
        assert "everspan cluster thaw" in said
        client = await Client.connect(new.address)
        restored = await everything(client)
        assert restored["count"] == len(restored["histories"]) >= SIGNALLED + 2
        assert restored["batch"].complete_operation_count < SIGNALLED
        await assert_refuses_changes(new, client)

        # A namespace of the configuration must not fail the start.
        new.arguments += ["--namespace", "added-later"]
        new.restart()
        assert role(new) == ("frozen", 503, NOT_SERVING)
        client = await Client.connect(new.address)
        async with worker(client):
            result = asyncio.create_task(client.get_workflow_handle("nap").result())
            poll = PollWorkflowTaskQueueRequest(
                namespace="default", task_queue=TaskQueue(name="idle")
            )
            while True:
                wait = timedelta(seconds=2)
                task = await client.workflow_service.poll_workflow_task_queue(poll, timeout=wait)
                assert not task.task_token
                if time.monotonic() > due:
                    break
            assert await everything(client) == restored
            assert not result.done()
            # A frozen cluster has backups, and a repeated restore leaves it frozen.
            works(new.address, "backup", "--to", str(tmp_path / "second"))
            assert "is frozen" in works(new.address, "restore", "--from", str(backup))

            assert json.loads(works(new.address, "thaw", "--json")) == {"was_frozen": True}
            assert await asyncio.wait_for(result, PATIENCE) == "awake"
            assert role(new) == ("primary", 200, SERVING)

            async def goes_on() -> bool:
                now = await everything(client)
                return (
                    now["actions"] > restored["actions"]
                    and now["batch"].complete_operation_count == SIGNALLED
                    and "TIMER_STARTED" in str(now["histories"]["not-begun"])
                )

            await eventually(goes_on)
        done = everspan(new.address, "restore", "--from", str(backup))
        assert done.returncode == 0 and "frozen" not in done.stdout, "a repetition stops nothing"
    finally:
        for process in (old, new):
            if process.running:
                process.kill9()


async def test_what_is_stopped_while_frozen_does_not_go_on(sites: Sites) -> None:
    """The batch operation that caused the restore, and a schedule with overdue actions."""
    old, new, backup = sites.site("old", 2), sites.site("new", 2), sites.directory / "backup"
    old.start()
    await back_up_work_in_progress(old.members[0], backup)
    old.kill()
    new.start()
    new.does("cluster", "restore", "--from", str(backup))
    client = await Client.connect(new.address)
    schedule, before = client.get_schedule_handle("often"), await everything(client)
    stop = StopBatchOperationRequest(namespace="default", job_id="batch", reason="a mistake")
    await client.workflow_service.stop_batch_operation(stop)
    await schedule.pause(note="it has acted already")
    with pytest.raises(RPCError, match="is frozen"):
        await schedule.unpause()
    new.members[0].restart()
    assert [s.schedule.state.paused async for s in await client.list_schedules()] == [True]

    assert new.does("cluster", "promote")["former_mode"] == "frozen"
    async with worker(client):
        assert await client.get_workflow_handle("not-begun").result() == "awake"
    after = await everything(client)
    assert (after["actions"], after["count"]) == (before["actions"], before["count"])
    idle = [f"idle-{n}" for n in range(SIGNALLED)]
    assert [after["histories"][x] for x in idle] == [before["histories"][x] for x in idle]
    await schedule.unpause()

    async def acts() -> bool:
        return (await schedule.describe()).info.num_actions > before["actions"]

    await eventually(acts)
