"""A bug in one request or one run affects nothing else."""

from __future__ import annotations

import asyncio
import json
import pathlib
import signal
from collections.abc import AsyncIterator, Iterator
from datetime import timedelta

import pytest
import requests
from temporalio import workflow
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    WorkflowHandle,
)
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from nodes import Cluster
from nodes import cluster as make
from support import harness
from support.failpoints import Failpoints
from support.newer_api import Api, kind_of
from support.polling import PATIENCE, until

pytestmark = pytest.mark.everspan

QUEUE = "panics"


@workflow.defn
class Nap:
    @workflow.run
    async def run(self) -> str:
        await workflow.sleep(0.1)
        return "awake"


@workflow.defn
class Notifier:
    @workflow.run
    async def run(self, target: str) -> None:
        await workflow.get_external_workflow_handle(target).signal("note")


@pytest.fixture(scope="module")
def bugs(tmp_path_factory: pytest.TempPathFactory) -> Failpoints:
    return Failpoints(tmp_path_factory.mktemp("bugs") / "planted")


@pytest.fixture(scope="module")
def buggy(tmp_path_factory: pytest.TempPathFactory, bugs: Failpoints) -> Iterator[Cluster]:
    with make(tmp_path_factory.mktemp("cluster"), environment=bugs.environment) as cluster:
        cluster.await_settled(dict.fromkeys([1, 2, 3], cluster.shards))
        yield cluster
        assert len(cluster.running) == 3


@pytest.fixture
async def client(buggy: Cluster) -> AsyncIterator[Client]:
    own = await Client.connect(buggy.nodes[0].address)
    runner = UnsandboxedWorkflowRunner()
    async with Worker(own, task_queue=QUEUE, workflows=[Nap, Notifier], workflow_runner=runner):
        yield own


async def await_stuck(cluster: Cluster, *names: str) -> None:
    def named() -> set[str]:
        done = harness.run_everspan("stuck", "--json", "--address", cluster.nodes[1].address)
        groups = json.loads(done.stdout)["groups"]
        return {one["subject"] for one in groups if one["cause"] == "server_error"}

    await asyncio.to_thread(until, lambda: named() == set(names), lambda: str(named()), every=0.3)


async def nap(client: Client, name: str) -> WorkflowHandle:
    return await client.start_workflow(Nap.run, id=name, task_queue=QUEUE)


async def assert_others_continue(client: Client) -> None:
    for handle in [await nap(client, f"other-{n}") for n in range(16)]:
        assert await asyncio.wait_for(handle.result(), PATIENCE) == "awake"


def count(api: Api, name: str, kind: str) -> int:
    return sum(kind_of(event) == kind for event in api.events(name))


async def test_a_panic_on_a_timer_stops_only_its_run(
    buggy: Cluster, bugs: Failpoints, client: Client
) -> None:
    api, names = Api(buggy.nodes[0].address), ("fixed", "terminated", "deleted")
    bugs.plant(*(f"panic timer {name}" for name in names))
    fixed, terminated, _ = [await nap(client, name) for name in names]
    result = asyncio.create_task(fixed.result())
    await await_stuck(buggy, *names)
    await assert_others_continue(client)
    assert count(api, "fixed", "timer_fired") == 0
    page = requests.get(
        f"http://{buggy.nodes[2].http}/ui/default/workflows/fixed", timeout=PATIENCE
    )
    assert "A bug in the server stops" in page.text
    assert any('everspan_panics_total{scope="run"}' in node.metrics() for node in buggy.nodes)

    await terminated.terminate()
    api.call("DeleteWorkflowExecution", workflow_execution={"workflow_id": "deleted"})
    await await_stuck(buggy, "fixed")
    bugs.plant()
    assert await asyncio.wait_for(result, 2 * PATIENCE) == "awake"
    assert count(api, "fixed", "timer_fired") == 1
    await await_stuck(buggy)


async def test_a_schedule_that_panics_can_be_deleted(
    buggy: Cluster, bugs: Failpoints, client: Client
) -> None:
    name = "temporal-sys-scheduler:often"
    bugs.plant(f"panic timer {name}")
    action = ScheduleActionStartWorkflow(Nap.run, id="scheduled", task_queue=QUEUE)
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(timedelta(seconds=1))])
    schedule = await client.create_schedule("often", Schedule(action, spec))
    await await_stuck(buggy, name)
    await schedule.delete()
    await await_stuck(buggy)


async def test_tasks_and_messages_are_retried(
    buggy: Cluster, bugs: Failpoints, client: Client
) -> None:
    api = Api(buggy.nodes[0].address)
    api.start("receiver")
    bugs.plant("panic change task", "panic change receiver")
    task = await nap(client, "task")
    sender = await client.start_workflow(Notifier.run, "receiver", id="sender", task_queue=QUEUE)
    await await_stuck(buggy, "task", "receiver")
    await assert_others_continue(client)
    bugs.plant()
    await asyncio.wait_for(asyncio.gather(task.result(), sender.result()), 2 * PATIENCE)
    assert count(api, "receiver", "workflow_execution_signaled") == 1


@pytest.mark.parametrize("place", ["change", "recorded"])
async def test_a_call_that_panics_changes_nothing(
    buggy: Cluster, bugs: Failpoints, client: Client, place: str
) -> None:
    api = Api(buggy.nodes[0].address)
    api.start(place, workflow_type={"name": place})
    bugs.plant(f"panic {place} {place}")
    refusal = api.refusal("TerminateWorkflowExecution", workflow_execution={"workflow_id": place})
    assert refusal.startswith("INTERNAL: internal error")
    bugs.plant()
    await assert_others_continue(client)
    running = f"WorkflowType = '{place}' AND ExecutionStatus = 'Running'"
    assert (await client.count_workflows(running)).count == 1
    await client.get_workflow_handle(place).terminate()
    assert (await client.count_workflows(running)).count == 0


def test_leader_that_discards_its_state_after_a_panic_is_elected_again(
    buggy: Cluster, bugs: Failpoints
) -> None:
    """Only the same node knows which runs have panicked, and when to retry them."""

    def leaders() -> list[int]:
        return [shard["leader"] for shard in buggy.look()["shards"]]

    api, before = Api(buggy.nodes[0].address), leaders()
    for name in (f"late-{n}" for n in range(12)):
        api.start(name)
        bugs.plant(f"panic recorded {name}")
        run = {"workflow_execution": {"workflow_id": name}}
        assert api.refusal("TerminateWorkflowExecution", **run).startswith("INTERNAL")
        bugs.plant()
        api.call("TerminateWorkflowExecution", **run)
        assert until(lambda: all(found := leaders()) and found, "leaders") == before


def test_only_a_panic_in_shared_state_ends_the_process(tmp_path: pathlib.Path) -> None:
    bugs, server = Failpoints(tmp_path / "planted"), harness.process(tmp_path, tmp_path / "data")
    server.environment |= bugs.environment
    with server.killed_afterwards():
        api = Api(server.address)
        paths = ["/ui/default/schedules", "/api/v1/namespaces/default/workflows"]

        def statuses() -> set[int]:
            return {
                requests.get(f"http://{server.http}{path}", timeout=PATIENCE).status_code
                for path in paths
            }

        bugs.plant("panic rpc ListWorkflowExecutions", f"panic http {paths[0]}")
        assert api.refusal("ListWorkflowExecutions").startswith("INTERNAL: internal error")
        assert statuses() == {500}
        assert 'everspan_panics_total{scope="request"} 3' in server.metrics()
        until(lambda: "failpoints::trigger" in server.log.read_text(), "a backtrace in the log")

        bugs.plant("panic shared fatal")
        assert statuses() == {200}
        start = {"workflow_type": {"name": "Any"}, "task_queue": {"name": QUEUE}}
        api.refusal("StartWorkflowExecution", workflow_id="fatal", **start)
        assert server.ends() == -signal.SIGABRT
        assert "planted at shared; the process is exiting" in server.log.read_text()
