"""No kind of pause lets a waiting activity time out, and its timeouts continue afterwards."""

from __future__ import annotations

import time
import uuid
from dataclasses import dataclass
from typing import Any

import pytest

from support.harness import Process, run_everspan
from support.newer_api import Api, kind_of
from support.polling import until

pytestmark = pytest.mark.everspan

SECONDS = 6
TIMEOUTS = ["schedule_to_start_timeout", "schedule_to_close_timeout"]
PAUSES = {
    "activity type": ("pause --activity-type", "resume --activity-type"),
    "task queue": ("pause --task-queue", "resume --task-queue"),
    "workflow": ("workflow pause -w", "workflow unpause -w"),
}


@dataclass
class Order:
    """A workflow whose ID is also its task queue and the type of its activity."""

    server: Process
    api: Api
    name: str

    def run(self, command: str) -> str:
        done = run_everspan(*command.split(), self.name, "--address", self.server.address)
        assert done.returncode == 0, done.stderr
        return " ".join(done.stderr.split())

    def schedule(self, task: Any, timeout: str) -> None:
        activity = {
            "activity_id": "1",
            "activity_type": {"name": self.name},
            "task_queue": {"name": self.name},
            "start_to_close_timeout": {"seconds": 600},
            timeout: {"seconds": SECONDS},
        }
        self.api.respond(task, schedule_activity_task=activity)

    def has_timed_out(self) -> bool:
        return "activity_task_timed_out" in map(kind_of, self.api.events(self.name))


def started(server: Process, **fields: Any) -> tuple[Order, Any]:
    order = Order(server, Api(server.address), f"order-{uuid.uuid4()}")
    order.api.start(order.name, workflow_task_timeout={"seconds": 120}, **fields)
    return order, order.api.poll("Workflow", order.name)


def test_activity_survives_a_pause_and_a_restart_and_times_out_only_afterwards(
    durable_server: Process,
) -> None:
    cases = []
    for pause, resume in PAUSES.values():
        for timeout in TIMEOUTS:
            for is_paused_first, has_worker in ((False, True), (True, True), (False, False)):
                order, task = started(durable_server)
                if is_paused_first:
                    order.run(pause)
                order.schedule(task, timeout)
                if not is_paused_first:
                    order.run(pause)
                cases.append((order, resume, has_worker))
    time.sleep(SECONDS + 1)
    durable_server.kill9()
    durable_server.start()
    for order, resume, has_worker in cases:
        assert not order.has_timed_out(), resume
        describe = ("workflow", "describe", "-w", order.name, "--address", durable_server.address)
        shown = run_everspan(*describe).stdout
        assert "Pending activity" in shown and "Expires" not in shown, shown
        order.run(resume)
        if has_worker:
            task = order.api.poll("Activity", order.name)
            # SDKs derive the attempt's deadline from these times.
            assert task.started_time.seconds - task.scheduled_time.seconds <= SECONDS
            order.api.call("RespondActivityTaskCompleted", task_token=task.task_token)
    for order, resume, has_worker in cases:
        if not has_worker:
            until(order.has_timed_out, f"the timeout continues after {resume}")


def test_wait_at_a_limit_that_is_not_paused_still_times_out(durable_server: Process) -> None:
    (first, task), (second, other_task) = started(durable_server), started(durable_server)
    first.run("limits concurrency set --permits 1 --activity-type")
    first.run("pause --workflow-type")
    activity = {
        "activity_id": "1",
        "activity_type": {"name": first.name},
        "task_queue": {"name": first.name},
        "start_to_close_timeout": {"seconds": 600},
    }
    first.api.respond(task, schedule_activity_task=activity)
    assert first.api.poll("Activity", first.name).task_token
    waiting = activity | {"schedule_to_start_timeout": {"seconds": 1}}
    second.api.respond(other_task, schedule_activity_task=waiting)
    until(second.has_timed_out, "the queued activity times out")


def test_pause_warns_of_the_timeouts_of_workflows(durable_server: Process) -> None:
    order, task = started(durable_server, workflow_run_timeout={"seconds": 3600})
    order.run("pause --activity-type")
    order.schedule(task, "schedule_to_start_timeout")
    warning = f"1 will time out: in 59 min (the run timeout in the workflow {order.name})"
    assert warning in order.run("pause --activity-type")
