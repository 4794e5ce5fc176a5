"""Holds what a workflow costs in commits, logged bytes and stored bytes.

The test makes the calls of an SDK, with a sticky queue and eager activities. It makes each call
only once the next poll waits, so no count depends on the speed of the machine.
"""

from __future__ import annotations

import pathlib
import re
import sqlite3
import statistics
import uuid
from contextlib import closing
from typing import NamedTuple

import grpc
import pytest
import temporalio.api.workflowservice.v1 as api
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

from support import harness
from support.rpcs import start_request
from support.waiting_polls import ONE_THREAD, waiting_poll

pytestmark = pytest.mark.everspan


class Cost(NamedTuple):
    commits: float
    logged_bytes: float
    # Keys and values, without the database's own overhead.
    stored_bytes: float


# By the number of activities. Bytes are 5 % above what was counted, since times vary in length.
# Lower them when the server gets cheaper.
LIMITS = {1: Cost(4, 5_850, 2_530), 10: Cost(22, 21_150, 3_470)}
WORKFLOWS = 7
TIMEOUT = {"seconds": 120}
PAYLOADS = {"payloads": [{"metadata": {"encoding": b"json/plain"}, "data": b'"hello"'}]}
WORKER = {"namespace": "default", "identity": "worker"}


def run_workflow(
    stub: WorkflowServiceStub, activities: int, suffix: str = "", task_wait: float | None = None
) -> None:
    queue = TaskQueue(name=f"counts{suffix}")
    sticky = TaskQueue(
        name=f"sticky{suffix}", kind="TASK_QUEUE_KIND_STICKY", normal_name=queue.name
    )

    def complete(
        poll: grpc.Future, kind: str, **attributes: object
    ) -> api.RespondWorkflowTaskCompletedResponse:
        command = {
            "command_type": f"COMMAND_TYPE_{kind.upper()}",
            f"{kind}_command_attributes": attributes,
        }
        request = api.RespondWorkflowTaskCompletedRequest(
            task_token=poll.result(task_wait).task_token,
            commands=[command],
            sticky_attributes={"worker_task_queue": sticky, "schedule_to_start_timeout": TIMEOUT},
            **WORKER,
        )
        return stub.RespondWorkflowTaskCompleted(request)

    poll = waiting_poll(stub, queue)
    stub.StartWorkflowExecution(
        start_request(
            str(uuid.uuid4()), "Steps", queue.name, input=PAYLOADS, workflow_task_timeout=TIMEOUT
        )
    )
    for number in range(activities):
        (task,) = complete(
            poll,
            "schedule_activity_task",
            activity_id=str(number),
            activity_type={"name": "read"},
            task_queue=queue,
            input=PAYLOADS,
            start_to_close_timeout=TIMEOUT,
            request_eager_execution=True,
        ).activity_tasks
        poll = waiting_poll(stub, sticky)
        stub.RespondActivityTaskCompleted(
            api.RespondActivityTaskCompletedRequest(
                task_token=task.task_token, result=PAYLOADS, **WORKER
            )
        )
    complete(poll, "complete_workflow_execution", result=PAYLOADS)


def proposed(node: harness.Process) -> tuple[float, float]:
    """The number of the node's proposals so far, and their bytes."""
    samples = dict(re.findall(r"^everspan_(\w+)_total (\S+)$", node.metrics(), re.MULTILINE))
    return float(samples["proposals"]), float(samples["proposed_bytes"])


def stored_bytes(data: pathlib.Path) -> float:
    """The bytes of all rows of a stopped node."""
    query = """SELECT total(length(k)) + total(length(v)) + (SELECT total(length(v)) FROM large)
               FROM rows"""
    with closing(sqlite3.connect(data / "store" / "rows.db")) as database:
        return database.execute(query).fetchone()[0]


@pytest.mark.parametrize("activities", LIMITS)
def test_a_workflow_costs_no_more_than_this(tmp_path: pathlib.Path, activities: int) -> None:
    data = tmp_path / "data"
    node = harness.process(tmp_path, data, ["--shards", "1"])
    node.environment.update(ONE_THREAD)
    # The first workflow of a shard writes rows that the others share.
    with node, grpc.insecure_channel(node.address) as channel:
        run_workflow(WorkflowServiceStub(channel), 1)
    stored_before = stored_bytes(data)

    commits, logged = [], []
    with node, grpc.insecure_channel(node.address) as channel:
        for _ in range(WORKFLOWS):
            before = proposed(node)
            run_workflow(WorkflowServiceStub(channel), activities)
            after = proposed(node)
            commits.append(after[0] - before[0])
            logged.append(after[1] - before[1])

    # The node's own work may add a commit to a workflow, but not to most of them.
    stored = (stored_bytes(data) - stored_before) / WORKFLOWS
    cost = Cost(statistics.median(commits), statistics.median(logged), round(stored))
    print(cost, commits, logged)
    for name, count, limit in zip(Cost._fields, cost, LIMITS[activities], strict=True):
        assert count <= limit, f"{name}: find what grew, or raise the limit and say why"
        assert count > 0.8 * limit, f"{name}: lower the limit"
