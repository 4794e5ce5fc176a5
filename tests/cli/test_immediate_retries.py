"""`workflow retry --now` ends waits for retries, and `stuck` and `describe` lead to it."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from subprocess import PIPE

import pytest
from failing_runs import (
    LATE_ATTEMPT,
    describe,
    fail_activity,
    failing_task,
    task_attempt,
    waiting_activities,
)

from support.harness import Process, binary, process, run_everspan
from support.newer_api import Api
from support.polling import PATIENCE, until

pytestmark = pytest.mark.everspan

RETRY = ("workflow", "retry", "--now")
ALL = ("-q", "WorkflowType = 'Any'")


@dataclass
class Commands:
    """Runs commands in one namespace."""

    address: str
    namespace: str

    def __call__(self, *words: str, code: int = 0) -> str:
        done = run_everspan(*words, "--address", self.address, "-n", self.namespace)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout or done.stderr


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    server = process(tmp_path_factory.mktemp("retries"))
    server.environment = {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1000"}
    with server:
        yield server


@pytest.fixture
def api(node: Process) -> Api:
    own = Api(node.address, f"n{uuid.uuid4().hex[:8]}")
    own.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
    return own


@pytest.fixture
def run(node: Process, api: Api) -> Commands:
    return Commands(node.address, api.namespace)


def test_a_failing_task_gets_its_next_attempt(api: Api, run: Commands) -> None:
    stale = failing_task(api, "order")
    assert run(*RETRY, "-w", "order", "--dry-run") == "Would retry order at workflow task\n"
    assert task_attempt(api, "order") == LATE_ATTEMPT
    assert run(*RETRY, "-w", "order") == "Retried order at workflow task\n"
    assert describe(api, "order").workflow_execution_info.history_length == 5
    assert "no failing workflow task" in run(*RETRY, "-w", "order", code=1)
    task = api.poll("Workflow", "order")
    assert task.attempt == 1, "SDKs report the failure of a first attempt only"
    assert "NOT_FOUND" in api.refusal("RespondWorkflowTaskCompleted", task_token=stale.task_token)
    api.respond(task, complete_workflow_execution={})
    assert "the workflow is closed" in run(*RETRY, "-w", "order", code=1)


def test_an_activity_keeps_its_progress_and_its_retry_policy(api: Api, run: Commands) -> None:
    waiting_activities(api, "order", "ship")
    for attempt in (2, 3):
        output = run(*RETRY, "-w", "order")
        assert output.startswith("Retried order at ship (refused)\n")
        assert ("last attempt" in output) == (attempt == 3)
        task = api.poll("Activity", "ship")
        assert (task.attempt, task.heartbeat_details.payloads[0].data) == (attempt, b"half")
        assert "no activity that is waiting" in run(*RETRY, "-w", "order", code=1)
        fail_activity(api, task)
    assert not describe(api, "order").pending_activities


def test_a_filter_spares_healthy_and_paused_work(api: Api, run: Commands) -> None:
    for name in ("code", "paused"):
        failing_task(api, name)
    waiting_activities(api, "order", "mail", "pay", "ship")
    api.call("PauseActivity", execution={"workflow_id": "order"}, id="pay")
    api.call("PauseWorkflowExecution", workflow_id="paused")
    api.start("healthy", workflow_task_timeout={"seconds": 120})
    healthy = api.poll("Workflow", "healthy")
    assert sorted(run(*RETRY, *ALL, "-y", code=1).splitlines()) == [
        "Retried code at workflow task",
        "Retried order at mail (refused)",
        "Retried order at ship (refused)",
        "Skipped order at pay (refused): the activity is paused",
    ]
    assert "the workflow is paused" in run(*RETRY, "-w", "paused", code=1)
    assert [task_attempt(api, name) for name in ("code", "paused")] == [1, LATE_ATTEMPT]
    # A batch job sends this to every match, without a plan.
    request = {"workflow_execution_options": {}, "update_mask": {"paths": ["everspan.retry_now"]}}
    rpc = "UpdateWorkflowExecutionOptions"
    for name in ("healthy", "order"):
        before = describe(api, name)
        api.call(rpc, workflow_execution={"workflow_id": name}, **request)
        assert describe(api, name) == before
    assert "is paused" in api.refusal(rpc, workflow_execution={"workflow_id": "paused"}, **request)
    api.respond(healthy)


def test_a_run_that_recovers_by_itself_is_no_failure(node: Process, api: Api) -> None:
    """It moves on while the command waits for its confirmation."""
    for name in ("fails", "recovers"):
        failing_task(api, name)
    line = [binary(), *RETRY, *ALL, "--address", node.address, "-n", api.namespace]
    with subprocess.Popen(line, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as command:
        assert command.stderr and command.stderr.read(1), "the question"
        assert run_everspan(*RETRY, "-w", "recovers", *line[-4:]).returncode == 0
        api.respond(api.poll("Workflow", "recovers"))
        output, errors = command.communicate("y\n", timeout=PATIENCE)
    assert command.returncode == 0, errors
    assert "Retried fails" in output and "Skipped recovers" in output


def test_the_suggested_command_works(node: Process, api: Api, run: Commands) -> None:
    name = "-Ann's $5 order"
    assert run("stuck") == f"Nothing is stuck in the namespace {api.namespace}\n"
    failing_task(api, name)
    listed = re.sub(r"\\\n +", "", run("stuck", code=3))
    for target in ("-w ID", "--query FILTER"):
        flags = f"-n {api.namespace} {target} --address {node.address}"
        assert f"everspan replay {flags} -- WORKER\n" in listed
        assert f"everspan workflow retry --now {flags}\n" in listed
    text = run("workflow", "describe", f"-w={name}")
    assert re.search(r"\nStuck\n  Cause +Workflow code of Any fails: no carrier", text), text
    assert "Test a fix  everspan replay" in text
    suggested = shlex.split(text.split("Once fixed  everspan")[1])
    assert suggested[-2:] == ["--address", node.address]
    one = run("stuck", f"-w={name}", code=3)
    assert shlex.split(one.split("Once fixed: everspan")[1]) == suggested
    assert "--filters prints" in listed
    assert "--filters prints" not in run("stuck", "--filters", code=3)
    assert run_everspan(*suggested).returncode == 0
    assert task_attempt(api, name) == 1


def test_the_suggested_command_shows_the_limit(api: Api, run: Commands) -> None:
    run("limits", "concurrency", "set", "--workflow-type", "Any", "--permits", "0")
    api.start("queued")
    describe = ("workflow", "describe", "-w", "queued")
    found = until(lambda: re.search("`everspan (.*)` shows", run(*describe)), "the suggestion")
    shown = run_everspan(*shlex.split(found[1]))
    assert (shown.returncode, "Any" in shown.stdout) == (0, True), shown


def test_describe_names_only_the_causes_of_its_run(api: Api, run: Commands) -> None:
    api.start("idle", workflow_task_timeout={"seconds": 120})
    api.respond(api.poll("Workflow", "idle"))
    api.start("typo")
    command = ("workflow", "describe", "-w")
    until(lambda: "No worker polls queue typo" in run(*command, "typo"), "the cause")
    [cause] = json.loads(run(*command, "typo", "--json"))["stuck"]
    assert (cause["cause"], cause["subject"]) == ("no_worker", "typo")
    assert "stuck" not in (run(*command, "idle") + run(*command, "idle", "--json")).lower()
    assert "retry" not in run("stuck", code=3)
