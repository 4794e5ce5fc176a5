"""The queues of activities are in the plan, and keep their limits."""

from __future__ import annotations

from temporalio.api.enums.v1 import CommandType, TaskQueueType
from temporalio.api.workflowservice.v1 import request_response_pb2 as api

from support.moving.schedules import Move, move, temporal  # noqa: F401
from support.polling import eventually

ACTIVITY = TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY


async def test_a_halted_queue_stays_halted(move: Move) -> None:  # noqa: F811
    old, namespace = move.old.workflow_service, move.namespace
    limit = api.UpdateTaskQueueConfigRequest(
        namespace=namespace, task_queue="partner", task_queue_type=ACTIVITY
    )
    limit.update_queue_rate_limit.rate_limit.requests_per_second = 0
    limit.update_queue_rate_limit.reason = "outage"
    await old.update_task_queue_config(limit)

    await move.old.start_workflow("Order", id="order", task_queue="orders")
    poll = api.PollWorkflowTaskQueueRequest(namespace=namespace, task_queue={"name": "orders"})
    token = (await old.poll_workflow_task_queue(poll)).task_token
    done = api.RespondWorkflowTaskCompletedRequest(namespace=namespace, task_token=token)
    command = done.commands.add(command_type=CommandType.COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK)
    activity = command.schedule_activity_task_command_attributes
    activity.activity_id, activity.activity_type.name = "1", "Pay"
    activity.task_queue.name = "partner"
    activity.start_to_close_timeout.FromSeconds(60)
    await old.respond_workflow_task_completed(done)

    async def is_listed() -> bool:
        return (await move.old.count_workflows()).count == 1

    await eventually(is_listed, "the workflow in the list")
    assert sorted((await move.run("--plan"))["task_queues"]) == ["orders", "partner"]
    await move.run()
    request = api.DescribeTaskQueueRequest(
        namespace=namespace,
        task_queue={"name": "partner"},
        task_queue_type=ACTIVITY,
        report_config=True,
    )
    here = (await move.new.workflow_service.describe_task_queue(request)).config.queue_rate_limit
    assert here.HasField("rate_limit") and here.rate_limit.requests_per_second == 0
    assert here.metadata.reason == "outage"
