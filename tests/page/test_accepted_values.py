"""Whatever the API accepts, the web UI, the CLI and the HTTP API can show.

Each case takes a valid request, and fills random fields with empty lists and extreme values.
`EVERSPAN_SEED` chooses the cases.
"""

from __future__ import annotations

import os
import pathlib
import random
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest
import requests
from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import Message
from temporalio.api import workflowservice
from temporalio.api.command.v1 import Command

from support import harness
from support.polling import PATIENCE
from support.timing import sized

pytestmark = pytest.mark.everspan

api = workflowservice.v1
SMALL = [0, 1, -1, 7, 59, 999_999_999, 2**31 - 1, -(2**31)]
VALUES = {
    Field.CPPTYPE_INT32: SMALL,
    Field.CPPTYPE_INT64: [0, 1, -1, 2**33, 253_402_300_799, 315_576_000_000, 2**63 - 1, -(2**63)],
    Field.CPPTYPE_UINT32: [0, 2**32 - 1],
    Field.CPPTYPE_UINT64: [0, 2**64 - 1],
    Field.CPPTYPE_DOUBLE: [0, -1, 1e308, float("inf"), float("nan")],
    Field.CPPTYPE_FLOAT: [0, -1, 1e38, float("inf"), float("nan")],
    Field.CPPTYPE_BOOL: [False, True],
    Field.CPPTYPE_ENUM: [0, 1, 2, 99, -1],
    Field.CPPTYPE_STRING: ["", " ", "*", "é", "<'\"\n\0", "語" * 80],
}
# These name what is shown afterwards, or make the server call other hosts.
FIXED = {
    "namespace",
    "schedule_id",
    "workflow_id",
    "task_queue",
    "command_type",
    "completion_callbacks",
}
START = {"workflow_type": {"name": "Any"}}


def value(rng: random.Random, field: Field) -> Any:
    if field.type == Field.TYPE_BYTES:
        return rng.choice([b"", b"\xff", b"{}"])
    return rng.choice(VALUES[field.cpp_type])


def mutate(rng: random.Random, message: Message) -> None:
    """Changes one field, at any depth."""
    fields = [field for field in message.DESCRIPTOR.fields if field.name not in FIXED]
    if not fields:
        return
    nested = [field for field, _ in message.ListFields() if field in fields and field.message_type]
    field = rng.choice(nested if nested and rng.random() < 0.5 else fields)
    current = getattr(message, field.name)
    if isinstance(current, Message):
        current.SetInParent()
        mutate(rng, current)
    elif hasattr(current, "keys"):
        key, item = field.message_type.fields
        if item.message_type:
            mutate(rng, current[value(rng, key)])
        else:
            current[value(rng, key)] = value(rng, item)
    elif not hasattr(current, "append"):
        setattr(message, field.name, value(rng, field))
    elif current and rng.random() < 0.3:
        message.ClearField(field.name)
    elif field.message_type:
        mutate(rng, current[0] if current else current.add())
    else:
        current.append(value(rng, field))


class Viewer:
    """Sends requests to a server, and shows what they have created."""

    def __init__(self, server: harness.Process) -> None:
        self.server, self.accepted = server, []
        self.service = api.WorkflowServiceStub(grpc.insecure_channel(server.address))

    def accepts(self, request: Message) -> bool:
        try:
            getattr(self.service, request.DESCRIPTOR.name.removesuffix("Request"))(
                request, timeout=PATIENCE
            )
        except grpc.RpcError as error:
            assert error.code().name not in ("INTERNAL", "UNAVAILABLE", "UNKNOWN"), (error, request)
            return False
        self.accepted.append(request)
        return True

    def get(self, *paths: str) -> None:
        for path in paths:
            response = requests.get(f"http://{self.server.http}{path}", timeout=PATIENCE)
            assert response.status_code == 200, f"{path}: {response.text:.300} {self.accepted[-1]}"

    def run(self, *commands: str) -> None:
        for words in commands:
            done = harness.run_everspan(*words.split(), "--address", self.server.address)
            assert done.returncode == 0, f"{words}: {done.stderr} {self.accepted[-1]}"


@pytest.fixture
def viewer(tmp_path: pathlib.Path) -> Iterator[Viewer]:
    with harness.process(tmp_path) as server:
        yield Viewer(server)
        assert "panicked" not in server.log.read_text(), server.tail()


def cases(count: int) -> Iterator[tuple[str, Callable[[Message], None]]]:
    rng = random.Random(os.environ.get("EVERSPAN_SEED", "1"))

    def change(message: Message) -> None:
        for _ in range(rng.randint(1, 4)):
            mutate(rng, message)

    return ((f"case-{number}", change) for number in range(sized(count, 10 * count)))


def schedule(name: str, **calendar: Any) -> api.CreateScheduleRequest:
    units = ["second", "minute", "hour", "day_of_month", "month", "day_of_week"]
    calendar = {unit: [{"start": 1, "end": 6}] for unit in units} | calendar
    action = {"start_workflow": START | {"workflow_id": name, "task_queue": {"name": name}}}
    definition = {"spec": {"structured_calendar": [calendar]}, "action": action}
    return api.CreateScheduleRequest(
        namespace="default", schedule_id=name, request_id=name, schedule=definition
    )


def test_schedules(viewer: Viewer) -> None:
    for name, change in cases(150):
        change(request := schedule(name))
        change(request.schedule.spec)
        if viewer.accepts(request):
            for base in "/ui/default/schedules", "/api/v1/namespaces/default/schedules":
                viewer.get(base, f"{base}/{name}")
            viewer.get(f"/ui/default/schedules/{name}/edit")
            viewer.service.DeleteSchedule(
                api.DeleteScheduleRequest(namespace="default", schedule_id=name)
            )
    assert len(viewer.accepted) >= 20


def test_namespaces(viewer: Viewer) -> None:
    for name, change in cases(60):
        request = api.RegisterNamespaceRequest(
            namespace=name, workflow_execution_retention_period={"seconds": 86_400}
        )
        change(request)
        if viewer.accepts(request):
            viewer.get(
                f"/api/v1/namespaces/{name}", f"/ui/{name}/workflows", "/ui/default/namespaces"
            )
            viewer.run(f"namespace describe {name}")
    viewer.get("/api/v1/namespaces")
    viewer.run("namespace list", "namespace list --json")
    assert len(viewer.accepted) >= 15


def test_runs(viewer: Viewer) -> None:
    minute = {"seconds": 60}
    steps = {
        "start_timer": {"timer_id": "t", "start_to_fire_timeout": minute},
        "schedule_activity_task": {
            "activity_id": "a",
            "activity_type": {"name": "A"},
            "start_to_close_timeout": minute,
        },
        "start_child_workflow_execution": START | {"workflow_id": "child"},
        "fail_workflow_execution": {"failure": {"message": "failed"}},
    }
    for number, (name, change) in enumerate(cases(100)):
        request = api.StartWorkflowExecutionRequest(
            namespace="default", workflow_id=name, task_queue={"name": name}, **START
        )
        if step := [*steps, None, None][number % 6]:
            request.request_eager_execution = True
            task = viewer.service.StartWorkflowExecution(request).eager_workflow_task
            field = f"{step}_command_attributes"
            command = Command(command_type=f"COMMAND_TYPE_{step.upper()}", **{field: steps[step]})
            change(getattr(command, field))
            request = api.RespondWorkflowTaskCompletedRequest(
                namespace="default", task_token=task.task_token, commands=[command]
            )
        else:
            change(request)
        if viewer.accepts(request):
            path = f"/api/v1/namespaces/default/workflows/{name}"
            viewer.get(path, f"{path}/history", f"/ui/default/workflows/{name}")
            viewer.run(f"workflow describe -w {name}", f"workflow show -w {name}")
    viewer.get("/ui/default/workflows", "/api/v1/namespaces/default/workflows")
    viewer.run("workflow list", "workflow list --json")
    assert len(viewer.accepted) >= 30


def test_empty_weekdays_and_overflows(viewer: Viewer) -> None:
    assert viewer.accepts(schedule("never", day_of_week=[]))
    pages = f"http://{viewer.server.http}/ui/default"
    assert "Never: no weekday" in requests.get(f"{pages}/schedules", timeout=PATIENCE).text
    request = schedule("jitter")
    request.schedule.spec.jitter.seconds = -(2**63)
    assert not viewer.accepts(request)
    for page in "workflows", "queues":
        assert (
            requests.get(f"{pages}/{page}?skipped={2**64 - 1}", timeout=PATIENCE).status_code == 400
        )
