"""Alerts and dashboard, with a real Prometheus that reads a real node."""

from __future__ import annotations

import asyncio
import json
import pathlib
import re
import subprocess
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
import requests
from temporalio import activity, workflow
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    WorkflowHandle,
)
from temporalio.service import RPCError
from temporalio.worker import Worker

from support import harness
from support.newer_api import Api
from support.polling import becomes, until
from support.tools import needs

pytestmark = pytest.mark.everspan

ROOT = harness.ROOT
RULES = ROOT / "deploy" / "prometheus" / "alerts.yml"
TEMPORAL_NAMES = RULES.with_name("temporal-names.yml")
DASHBOARD = ROOT / "deploy" / "grafana" / "everspan.json"
# What a sound node without a cluster and without a store does not show.
RARE = {
    "everspan_audit_lines_missing_total",
    "everspan_backup_age_seconds",
    "everspan_backup_failures_total",
    "everspan_backup_kept_log_bytes",
    "everspan_backup_losses_total",
    "everspan_backup_written_bytes_total",
    "everspan_certificate_days_left",
    "everspan_configuration_refusals_total",
    "everspan_damaged_rows_total",
    "everspan_limited_calls_total",
    "everspan_log_sent_bytes_total",
    "everspan_outbound_requests_total",
    "everspan_standby_lag_seconds",
    "everspan_standby_silence_seconds",
}


@dataclass
class Prometheus:
    """The server, on the loopback interface."""

    address: str

    def ask(self, path: str, **parameters: str) -> Any:
        """What its API answers."""
        answer = requests.get(f"http://{self.address}/api/v1/{path}", parameters, timeout=10)
        told = answer.json()
        assert told["status"] == "success", f"{parameters}: {told}"
        return told["data"]


@pytest.fixture
def watching(server: harness.Server, tmp_path: pathlib.Path) -> Iterator[Prometheus]:
    """A Prometheus with the alerts, which reads the tests' server."""
    if server.http is None:
        pytest.skip("the running server shows no metrics")
    address = f"127.0.0.1:{harness.free_port()}"
    names = tmp_path / TEMPORAL_NAMES.name
    names.write_text(TEMPORAL_NAMES.read_text().replace("interval: 15s", "interval: 1s"))
    # JSON is YAML, too.
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES), str(names)],
        "scrape_configs": [
            {
                "job_name": "everspan",
                "honor_labels": True,
                "static_configs": [{"targets": [server.http]}],
            }
        ],
    }
    (tmp_path / "prometheus.yml").write_text(json.dumps(settings))
    command = [
        needs("prometheus"),
        f"--config.file={tmp_path}/prometheus.yml",
        f"--storage.tsdb.path={tmp_path}/data",
        f"--web.listen-address={address}",
    ]
    with (tmp_path / "prometheus.log").open("wb") as log:
        child = subprocess.Popen(command, stdout=log, stderr=log)

    def is_ready() -> bool:
        assert child.poll() is None, (tmp_path / "prometheus.log").read_text()
        try:
            return requests.get(f"http://{address}/-/ready", timeout=2).status_code == 200
        except requests.RequestException:
            return False

    try:
        until(is_ready, "Prometheus is not ready")
        yield Prometheus(address)
    finally:
        child.terminate()
        child.wait()


@activity.defn
async def step() -> None:
    """Does nothing."""


@workflow.defn(sandboxed=False)
class Watched:
    """Has an activity run."""

    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity(step, start_to_close_timeout=timedelta(seconds=20))


async def some_work(address: str) -> WorkflowHandle:
    """Workflows that end, a call that fails, and a workflow that waits for a worker."""
    client = await Client.connect(address)
    queue = f"watched-{uuid.uuid4()}"
    async with Worker(client, task_queue=queue, workflows=[Watched], activities=[step]):
        for _ in range(3):
            await client.execute_workflow(Watched.run, id=f"w-{uuid.uuid4()}", task_queue=queue)
    with pytest.raises(RPCError):
        await client.get_workflow_handle("nobody").describe()
    return await client.start_workflow(Watched.run, id=f"w-{uuid.uuid4()}", task_queue=queue)


def dashboard_queries() -> list[str]:
    """The queries of all panels, with values for the dashboard's variables."""
    panels = json.loads(DASHBOARD.read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    values = {"$__rate_interval": "30s", "$instance": ".*", "$job": "everspan"}
    return [re.sub(r"\$\w+", lambda found: values[found[0]], query) for query in queries]


def metrics(query: str) -> set[str]:
    """The metrics that a query names."""
    found = re.findall(r"\b(?:everspan|process)_\w+", query)
    return {re.sub("_(bucket|sum|count)$", "", name) for name in found}


async def test_the_dashboard_shows_a_node(watching: Prometheus, server: harness.Server) -> None:
    """Each query finds what the node exports, except what only a cluster or trouble brings."""
    waiting = asyncio.create_task((await some_work(server.address)).result())
    client = await Client.connect(server.address)
    queue = f"scheduled-{uuid.uuid4()}"
    # Percentiles have a value only while their histograms grow.
    action = ScheduleActionStartWorkflow(Watched.run, id=queue, task_queue=queue)
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(timedelta(seconds=1))])
    schedule = await client.create_schedule(queue, Schedule(action, spec))
    wanted = [query for query in dashboard_queries() if not metrics(query) & RARE]
    assert len(wanted) > 20

    def empty() -> list[str]:
        return [query for query in wanted if not watching.ask("query", query=query)["result"]]

    try:
        async with Worker(client, task_queue=queue, workflows=[Watched], activities=[step]):
            await asyncio.to_thread(until, lambda: not empty(), lambda: "\n".join(empty()))
    finally:
        await schedule.delete()
        waiting.cancel()
    for query in dashboard_queries():
        watching.ask("query", query=query)


def test_alerts_are_evaluated(watching: Prometheus) -> None:
    """Prometheus finds no fault in them."""

    def rules() -> list[dict[str, Any]]:
        return [rule for group in watching.ask("rules")["groups"] for rule in group["rules"]]

    until(lambda: all(rule["health"] == "ok" for rule in rules()), lambda: str(rules()))


def test_alerts_tell_the_sick_from_the_sound() -> None:
    """The tests beside the rules pass."""
    promtool = needs("promtool")
    for words in (["check", "rules", RULES.name], ["test", "rules", "alerts.test.yml"]):
        done = subprocess.run([promtool, *words], cwd=RULES.parent, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr


def test_manual_alerts_and_dashboard_agree() -> None:
    """Alerts and dashboard name metrics that the manual has, and the manual has every alert."""
    page = (ROOT / "docs/reference/metrics.md").read_text()
    known = set(re.findall(r"^\| `(\w+)`", page, re.MULTILINE))
    rules = RULES.read_text()
    named = metrics(rules + TEMPORAL_NAMES.read_text()).union(*map(metrics, dashboard_queries()))
    assert {name for name in named if name.startswith("everspan")} <= known
    page = (ROOT / "docs/operations/monitoring.md").read_text()
    told = re.findall(r"^\| `(Everspan\w+)`", page, re.MULTILINE)
    assert told == re.findall(r"- alert: (\w+)", rules)


def test_queries_for_temporal_have_data(server: harness.Server, watching: Prometheus) -> None:
    name, soon = f"shop-{uuid.uuid4()}", {"seconds": 1}
    api = Api(server.address, name)
    api.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
    for queue in "completes", "fails", "waits":
        api.start(queue)
    api.respond(api.poll("Workflow", "completes"), complete_workflow_execution={})
    api.respond(
        api.poll("Workflow", "fails"), fail_workflow_execution={"failure": {"message": "no"}}
    )
    api.refusal("DescribeWorkflowExecution", execution={"workflow_id": "missing"})
    for waits in True, True, False:
        execution = {"workflow_id": "completes"}
        api.call("GetWorkflowExecutionHistory", execution=execution, wait_new_event=waits)
    api.start("hangs", workflow_task_timeout=soon)
    api.poll("Workflow", "hangs")
    api.start_activity("unpolled", schedule_to_start_timeout=soon)
    api.start_activity("retried", heartbeat_timeout=soon)
    api.poll("Activity", "retried")
    api.poll("Activity", "empty", timeout=3)
    starts = 'service_name="frontend", operation="StartWorkflowExecution"'
    wanted = {
        ("service_requests", starts): 4,
        ("service_latency_bucket", f'{starts}, le="+Inf"'): 4,
        ("service_requests", 'operation="PollWorkflowExecutionHistory"'): 2,
        ("service_requests", 'operation="GetWorkflowExecutionHistory"'): 1,
        ("service_errors", starts): 0,
        ("service_errors_entity_not_found", ""): 1,
        ("service_error_with_type", 'error_type="serviceerror_NotFound"'): 1,
        ("workflow_success", f'operation="CompletionStats", temporal_namespace="{name}"'): 1,
        ("workflow_failed", ""): 1,
        ("schedule_to_start_timeout", 'operation="TimerActiveTaskActivityTimeout"'): 1,
        ("heartbeat_timeout", ""): 1,
        ("start_to_close_timeout", 'operation="TimerActiveTaskWorkflowTaskTimeout"'): 1,
        ("poll_success", 'task_type="Workflow"'): 3,
        ("poll_timeouts", 'task_type="Activity"'): 1,
        ("approximate_backlog_count", 'taskqueue="waits"'): 1,
        ("workflow_schedule_to_close_latency_count", 'workflowType="Any"'): 2,
        ("activity_task_timeout", 'activityType="Any"'): 1,
        ("activity_task_fail", 'activityType="Any"'): 0,
        ("activity_start_to_close_latency_bucket", 'activityType="Any", le="+Inf"'): 1,
        ("task_schedule_to_start_latency_count", 'task_type="Workflow"'): 3,
        ("task_schedule_to_start_latency_count", 'taskqueue="retried"'): 1,
    }

    def value(metric: str, labels: str) -> float | None:
        found = watching.ask("query", query=f'sum({metric}{{namespace="{name}", {labels}}})')
        return next((float(one["value"][1]) for one in found["result"]), None)

    becomes(lambda: {query: value(*query) for query in wanted}, wanted)
