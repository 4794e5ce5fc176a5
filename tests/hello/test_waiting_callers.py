"""Callers in all four SDKs get their results although their node restarts. None of them retries."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
import subprocess
from collections.abc import AsyncIterator

import pytest
from temporalio import workflow
from temporalio.client import Client, WithStartWorkflowOperation, WorkflowUpdateStage
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from nodes import cluster as make
from support import harness
from support.balancer import balancer
from support.builds import build_hello
from support.newer_api import Api
from support.polling import PATIENCE, eventually

pytestmark = pytest.mark.everspan

# The Python SDK retries no call that is older than ten seconds.
OLD_SECONDS = 11
RESULTS = {"go": 3, "typescript": 3, "java": 2}
# One for each program, and three from Python.
UPDATES = len(RESULTS) + 3

Programs = dict[str, list[str]]


@workflow.defn
class Door:
    def __init__(self) -> None:
        self.is_open, self.entered = False, 0

    @workflow.run
    async def run(self) -> str:
        await workflow.wait_condition(lambda: self.is_open and workflow.all_handlers_finished())
        return "done"

    @workflow.update
    async def enter(self) -> str:
        self.entered += 1
        await workflow.wait_condition(lambda: self.is_open)
        return "done"

    @workflow.signal
    def open(self) -> None:
        self.is_open = True

    @workflow.query
    def count(self) -> int:
        return self.entered


@pytest.fixture(scope="module")
def programs() -> Programs:
    return {sdk: build_hello(sdk, "waits") for sdk in RESULTS}


def worker(client: Client, queue: str) -> Worker:
    runner = UnsandboxedWorkflowRunner()
    return Worker(
        client, task_queue=queue, workflows=[Door], workflow_runner=runner, max_cached_workflows=0
    )


def with_start(name: str, policy: WorkflowIDConflictPolicy) -> WithStartWorkflowOperation:
    return WithStartWorkflowOperation(Door.run, id=name, task_queue=name, id_conflict_policy=policy)


@contextlib.asynccontextmanager
async def waiting_callers(address: str, direct: str, programs: Programs) -> AsyncIterator[None]:
    """Callers wait at `address` during the block. Afterwards, they must all get their results."""
    client, own = await Client.connect(address), await Client.connect(direct)
    door = await client.start_workflow(Door.run, id="door", task_queue="door")
    Api(direct).start_activity("bell")
    with contextlib.ExitStack() as stack:
        children, environment = {}, os.environ | {"EVERSPAN_ADDRESS": address}
        async with worker(own, "door"):
            for sdk, command in programs.items():
                children[sdk] = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE)
                stack.callback(stack.enter_context(children[sdk]).kill)
            accepted = await door.start_update(
                Door.enter, wait_for_stage=WorkflowUpdateStage.ACCEPTED
            )
            existing = with_start("door", WorkflowIDConflictPolicy.USE_EXISTING)
            # No worker accepts this update before the restart.
            new = with_start("late", WorkflowIDConflictPolicy.FAIL)
            late = asyncio.create_task(
                client.start_update_with_start_workflow(
                    Door.enter,
                    start_workflow_operation=new,
                    wait_for_stage=WorkflowUpdateStage.ACCEPTED,
                )
            )
            results = asyncio.gather(
                door.result(),
                accepted.result(),
                door.execute_update(Door.enter),
                client.execute_update_with_start_workflow(
                    Door.enter, start_workflow_operation=existing
                ),
                client.get_activity_handle("bell").result(),
            )

            async def all_wait() -> bool:
                return await door.query(Door.count) == UPDATES

            await eventually(all_wait, "all updates are accepted", 2 * PATIENCE, every=0.5)
        yield
        async with worker(own, "door"), worker(own, "late"):
            task = await asyncio.to_thread(Api(direct).poll, "Activity", "bell")
            await own.get_async_activity_handle(task_token=task.task_token).complete("done")
            await door.signal(Door.open)
            assert await asyncio.wait_for(results, PATIENCE) == ["done"] * 5
            await asyncio.wait_for(late, PATIENCE)
            for sdk, child in children.items():
                output, _ = await asyncio.to_thread(child.communicate, timeout=PATIENCE)
                assert (child.returncode, output.split().count(b"done")) == (0, RESULTS[sdk]), sdk
            assert await door.query(Door.count) == UPDATES
            assert await own.get_workflow_handle("late").query(Door.count) == 1


async def test_behind_a_load_balancer(tmp_path: pathlib.Path, programs: Programs) -> None:
    with make(tmp_path) as cluster:
        first, second, third = cluster.nodes
        async with (
            balancer([node.address for node in cluster.nodes]) as address,
            waiting_callers(address, third.address, programs),
        ):
            await asyncio.sleep(OLD_SECONDS)
            await asyncio.to_thread(first.stop)
            await asyncio.sleep(OLD_SECONDS)
            await asyncio.to_thread(first.start)
            await eventually(first.is_ready)
            second.kill9()


@pytest.mark.alone
async def test_on_a_single_server(tmp_path: pathlib.Path, programs: Programs) -> None:
    """The server must be back before the SDKs' retries end."""
    with harness.process(tmp_path, tmp_path / "data") as server:
        async with waiting_callers(server.address, server.address, programs):
            await asyncio.sleep(OLD_SECONDS)
            await asyncio.to_thread(server.restart)
