"""The page and the command retry an attempt whose worker is gone."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from playwright.sync_api import Page, expect
from temporalio.api.workflowservice import v1 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

from shop import Shop
from steps import HOUR, QUEUE, Steps, act
from support.harness import Process, process, run_everspan
from support.polling import until
from tabs import press

PROGRESS = {"payloads": [{"data": b"half"}]}


@pytest.fixture(scope="module")
def shown(codec: object, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    server = process(tmp_path_factory.mktemp("page"))
    server.environment = {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1000"}
    with server:
        yield server


@pytest.fixture(scope="module")
def stub(shown: Process) -> Iterator[WorkflowServiceStub]:
    with grpc.insecure_channel(shown.address) as channel:
        yield WorkflowServiceStub(channel)


def take(stub: WorkflowServiceStub, queue: str, worker: str, timeout: float = 30) -> Any:
    poll = api.PollActivityTaskQueueRequest(
        namespace="default", task_queue={"name": queue}, identity=worker
    )
    return stub.PollActivityTaskQueue(poll, timeout=timeout)


def beat(stub: WorkflowServiceStub, task: Any) -> None:
    request = api.RecordActivityTaskHeartbeatRequest(
        namespace="default", task_token=task.task_token, details=PROGRESS
    )
    stub.RecordActivityTaskHeartbeat(request, timeout=30)


@pytest.fixture(scope="module")
def tasks(shown: Process, stub: WorkflowServiceStub) -> Iterator[dict[str, Any]]:
    """The first attempts, by the name of their execution and queue. All but one are lost."""
    shop = Shop(shown.address, queue=QUEUE, workflows=[Steps], activities=[act])
    attempts = {"page": 0, "once": 1, "command": 0, "busy": 0}
    for name, most in attempts.items():
        steps = [["elsewhere", "cut", name, most]]
        shop.do(shop.client.start_workflow(Steps.run, steps, id=name, task_queue=QUEUE))
    shop.do(
        shop.client.start_activity(
            "cut", id="alone", task_queue="alone", start_to_close_timeout=HOUR
        )
    )
    taken = {q: take(stub, q, "busy" if q == "busy" else "lost") for q in [*attempts, "alone"]}
    for task in taken.values():
        beat(stub, task)
    with contextlib.suppress(grpc.RpcError):
        take(stub, "page", "lost", timeout=3)
    stuck = ["stuck", "--address", shown.address]
    until(lambda: "Worker lost is gone" in run_everspan(*stuck).stdout, "the verdict")
    yield taken
    shop.close()


def second_attempt(stub: WorkflowServiceStub, tasks: dict[str, Any], name: str) -> Any:
    task = take(stub, name, "new")
    assert (task.attempt, task.heartbeat_details.payloads[0].data) == (2, b"half")
    with pytest.raises(grpc.RpcError, match="NOT_FOUND"):
        beat(stub, tasks[name])
    return task


@pytest.mark.parametrize("path", ["workflows/page", "activities/alone"])
def test_the_button_ends_only_its_attempt(tab: Page, stub, tasks, path: str) -> None:
    tab.goto(f"/ui/default/{path}")
    with tab.expect_request(lambda request: "/try" in request.url) as sent:
        press(tab, "End attempt and retry")
    task = second_attempt(stub, tasks, path.split("/")[1])
    url, form = sent.value.url, sent.value.post_data_json
    assert tab.request.post(url, form=form).ok
    assert "is invalid" in tab.request.post(url, form=form | {"attempts": "[1]"}).text()
    beat(stub, task)


def test_the_last_attempt_stays(tab: Page, stub, tasks) -> None:
    tab.goto("/ui/default/workflows/once")
    expect(tab.locator("main")).to_contain_text("You cannot retry cut now: it has no attempt left")
    expect(tab.get_by_role("button", name="End attempt and retry")).to_have_count(0)
    request = api.RespondActivityTaskFailedByIdRequest(
        namespace="default",
        workflow_id="once",
        activity_id=tasks["once"].activity_id,
        identity=f"ann everspan-attempt:{tasks['once'].started_time.ToNanoseconds()}",
        failure={"application_failure_info": {"type": "WorkerGone"}},
    )
    with pytest.raises(grpc.RpcError, match="no attempt left"):
        stub.RespondActivityTaskFailedById(request, timeout=30)


def test_the_command_spares_a_busy_worker(shown: Process, stub, tasks) -> None:
    def retry(*flags: str, code: int, says: str = "") -> list[str]:
        done = run_everspan("workflow", "retry", "--now", "--address", shown.address, *flags)
        assert done.returncode == code and says in done.stderr, done.stdout + done.stderr
        return sorted(done.stdout.splitlines())

    assert retry("-q", "WorkflowId != 'page'", "-y", code=0, says="nothing to retry") == []
    retry("-w", "command", code=1, says='If "lost" is gone')
    beat(stub, tasks["command"])
    assert retry("-q", "WorkflowId != 'page'", "-y", "--worker", "lost", code=1) == [
        "Retried command at cut (worker lost is gone)",
        "Skipped once at cut (worker lost is gone): "
        "the activity has no attempt left in its retry policy",
    ]
    second_attempt(stub, tasks, "command")
    assert retry("-w", "busy", code=1) == retry("-w", "command", code=1) == []
    beat(stub, tasks["busy"])
    retry("-w", "busy", "--worker", "busy", code=0)
    failure = api.RespondActivityTaskFailedRequest(
        namespace="default",
        task_token=second_attempt(stub, tasks, "busy").task_token,
        failure={"application_failure_info": {"type": "Refused"}},
    )
    retry("-w", "busy", "--worker", "mistyped", code=1, says='If "new" is gone')
    stub.RespondActivityTaskFailed(failure, timeout=30)
    retry("-w", "busy", "--worker", "new", code=1, says="omit --worker")
    assert retry("-w", "busy", code=0) == ["Retried busy at cut (Refused)"]
