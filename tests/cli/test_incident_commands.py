"""Commands for incidents: pausing work, finding stuck children, and checking a bulk action."""

from __future__ import annotations

import json
import subprocess
import uuid
from collections.abc import Iterator

import pytest
import requests
from failing_runs import HOUR, describe, failing_task, waiting_activities

from support.harness import Process, process, run_everspan
from support.newer_api import Api
from support.polling import until

pytestmark = pytest.mark.everspan

ALL = "WorkflowType = 'Any'"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with process(tmp_path_factory.mktemp("incidents")) as server:
        yield server


def new_namespace(node: Process) -> Api:
    api = Api(node.address, f"n{uuid.uuid4().hex[:8]}")
    api.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
    return api


@pytest.fixture
def api(node: Process) -> Api:
    return new_namespace(node)


def run(node: Process, api: Api, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = run_everspan(*words, "--address", node.address, "-n", api.namespace)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def one_line(text: str) -> str:
    return " ".join(text.split())


def paused_activities(api: Api, name: str) -> list[str]:
    return sorted(a.activity_id for a in describe(api, name).pending_activities if a.paused)


def start_child(api: Api, parent: str, child: str) -> None:
    attributes = {"workflow_type": {"name": "Any"}, "task_queue": {"name": child}}
    attributes |= {"workflow_id": child, "workflow_task_timeout": {"seconds": 120}}
    api.respond(api.poll("Workflow", parent), start_child_workflow_execution=attributes)
    until(lambda: describe(api, parent).pending_children[0].run_id, lambda: "no child started")


def test_paused_workflow_shows_its_reason_and_continues_when_unpaused(node, api) -> None:
    api.start("order")
    run(node, api, "workflow", "pause", "-w", "order", "--reason", "fraud check")
    assert "fraud check" in run(node, api, "workflow", "describe", "-w", "order").stdout
    assert "already paused" in run(node, api, "workflow", "pause", "-w", "order", code=1).stderr
    run(node, api, "workflow", "unpause", "-w", "order")
    assert api.poll("Workflow", "order").task_token
    assert "not paused" in run(node, api, "workflow", "unpause", "-w", "order", code=1).stderr


def test_unpausing_one_activity_leaves_the_others_paused(node, api) -> None:
    waiting_activities(api, "order", "mail", "pay")
    for activity in ("mail", "pay"):
        run(node, api, "activity", "pause", "-w", "order", "-a", activity, "--reason", "outage")
    assert ": outage" in run(node, api, "workflow", "describe", "-w", "order").stdout
    unpause = ("activity", "unpause", "-w", "order", "-a")
    assert "Unpaused 1 activity" in run(node, api, *unpause, "pay", "--reset-attempts").stdout
    assert paused_activities(api, "order") == ["mail"]
    assert api.poll("Activity", "pay").attempt == 1
    assert "nothing was unpaused" in run(node, api, *unpause, "pay").stderr
    assert "no such pending activity" in run(node, api, *unpause, "ship", code=1).stderr


def test_unpausing_by_filter_selects_one_activity_type_or_all(node, api) -> None:
    names = ("first", "second")
    for name in names:
        waiting_activities(api, name, "mail", "pay")
        for activity in ("mail", "pay"):
            run(node, api, "activity", "pause", "-w", name, "-a", activity)

    def paused() -> list[list[str]]:
        return [paused_activities(api, name) for name in names]

    run(node, api, "activity", "unpause", "-q", ALL, "--activity-type", "pay", "-y")
    until(lambda: paused() == [["mail"], ["mail"]], lambda: str(paused()))
    run(node, api, "activity", "unpause", "-q", ALL, "-y")
    until(lambda: paused() == [[], []], lambda: str(paused()))


def test_pages_name_the_rule_that_paused_an_activity_before_its_first_attempt(node, api) -> None:
    rule = {"id": "outage", "activity_start": {"predicate": "ActivityType = 'pay'"}}
    api.call("CreateWorkflowRule", spec=rule | {"actions": [{"activity_pause": {}}]})
    api.start("order")
    activity = {"activity_id": "1", "activity_type": {"name": "pay"}, "task_queue": {"name": "pay"}}
    activity["start_to_close_timeout"] = HOUR
    api.respond(api.poll("Workflow", "order"), schedule_activity_task=activity)
    api.call("TriggerWorkflowRule", execution={"workflow_id": "order"}, id="outage")
    assert paused_activities(api, "order") == ["1"]
    for path in ("workflows", "workflows/order"):
        url = f"http://{node.http}/ui/{api.namespace}/{path}"
        page = requests.get(url, headers={"accept": "text/html"}, timeout=30).text
        assert "is paused by the rule outage" in page and "for a worker" not in page
    assert "Resume activity" in page


def test_stuck_leads_from_a_workflow_to_its_stuck_grandchild(node, api) -> None:
    api.start("order")
    start_child(api, "order", "shipment")
    start_child(api, "shipment", "label")
    assert run(node, api, "stuck", "-w", "order").stdout == "Workflow order is not stuck\n"
    for _ in range(3):
        api.call(
            "RespondWorkflowTaskFailed",
            task_token=api.poll("Workflow", "label").task_token,
            cause="WORKFLOW_TASK_FAILED_CAUSE_WORKFLOW_WORKER_UNHANDLED_FAILURE",
            failure={"message": "no carrier"},
        )
    said = one_line(run(node, api, "stuck", "-w", "order").stdout)
    assert "Child label of shipment is stuck" in said and "no carrier" in said
    report = json.loads(run(node, api, "stuck", "-w", "order", "--json").stdout)
    assert [child["workflow_id"] for child in report["stuck_descendants"]] == ["label"]


def test_stuck_in_all_namespaces_names_only_those_with_causes(node, api) -> None:
    healthy = new_namespace(node)
    failing_task(api, "order")

    def stuck(*flags: str) -> subprocess.CompletedProcess[str]:
        return run_everspan("stuck", "--all-namespaces", "--address", node.address, *flags)

    until(lambda: f"Namespace {api.namespace}" in stuck().stdout, lambda: stuck().stdout)
    done = stuck()
    assert done.returncode == 3 and healthy.namespace not in done.stdout
    assert "other namespace" in done.stdout
    reports = {report["namespace"]: report for report in json.loads(stuck("--json").stdout)}
    assert reports[healthy.namespace]["groups"] == []
    assert [group["cause"] for group in reports[api.namespace]["groups"]] == ["code_fails"]


def test_finished_termination_job_counts_the_workflows_that_still_match(node, api) -> None:
    api.start("before")
    started = run(node, api, "workflow", "terminate", "-q", ALL, "-y", "--json")
    job = ("batch", "describe", "--job-id", json.loads(started.stdout)["batchJobId"])
    until(lambda: "Completed" in run(node, api, *job).stdout, lambda: "the job is running")
    assert run(node, api, *job).stderr == ""
    api.start("after")
    assert "1 open workflow still matches" in run(node, api, *job).stderr
    assert json.loads(run(node, api, *job, "--json").stdout)["stillMatching"] == 1


def test_running_job_takes_a_higher_rate_and_counts_closed_workflows(node, api) -> None:
    names = [f"order-{number}" for number in range(6)]
    for name in names:
        api.start(name)
    started = run(node, api, "workflow", "terminate", "-q", ALL, "--rps", "0.001", "-y", "--json")
    job = ("--job-id", json.loads(started.stdout)["batchJobId"])

    def described() -> str:
        return one_line(run(node, api, "batch", "describe", *job).stdout)

    until(lambda: "Done 1 of 6" in described(), described)
    still_open = [name for name in names if describe(api, name).workflow_execution_info.status == 1]
    for name in still_open[:2]:
        api.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": name})
    assert "above 0" in run(node, api, "batch", "update", *job, "--rps", "0", code=1).stderr
    run(node, api, "batch", "update", *job, "--rps", "500")
    until(lambda: "Completed" in described(), described)
    assert "Done 6 of 6 Already closed 2" in described()
    assert "already ended" in run(node, api, "batch", "update", *job, "--rps", "5", code=1).stderr
