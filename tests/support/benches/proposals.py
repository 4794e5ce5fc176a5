"""Runs a workflow with bare gRPC calls, and counts a node's Raft proposals."""

from __future__ import annotations

import re
import uuid

import grpc
import temporalio.api.workflowservice.v1 as api
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

from support import harness
from support.rpcs import start_request
from support.waiting_polls import waiting_poll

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
