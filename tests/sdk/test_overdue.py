"""Open runs that take longer than the expected duration of their type are stuck."""

from __future__ import annotations

import json
from typing import Any

import pytest

from support.harness import Process, run_everspan
from support.newer_api import Api
from support.polling import becomes, until

pytestmark = pytest.mark.everspan


def test_only_running_workflows_beyond_their_expected_duration_are_overdue(
    durable_server: Process,
) -> None:
    server, api = durable_server, Api(durable_server.address)

    def everspan(*words: str) -> str:
        return run_everspan(*words, "--address", server.address).stdout

    def overdue(*flags: str) -> list[dict[str, Any]]:
        groups = json.loads(everspan("stuck", "--json", *flags))["groups"]
        return [group for group in groups if group["cause"] == "overdue"]

    order = {"workflow_type": {"name": "It's an order"}}
    api.start("delayed", workflow_start_delay={"seconds": 3_600}, **order)
    api.start("in time", workflow_type={"name": "Refund"})
    api.start("of another type")
    for name in ("closed", "late-1", "late-2"):
        api.start(name, **order)
    api.respond(api.poll("Workflow", "closed"), complete_workflow_execution={})
    assert overdue() == []

    expected = ("--expected-duration=It's an order=1s", "--expected-duration=Refund=1h")
    everspan("namespace", "update", "default", *expected)
    becomes(lambda: [(one["subject"], one["count"]) for one in overdue()], [("It's an order", 2)])
    assert "Runs of It's an order are overdue: they take longer than 1 s" in everspan("stuck")
    listed = json.loads(everspan("workflow", "list", "--json", "-q", overdue()[0]["filter"]))
    assert sorted(run["execution"]["workflowId"] for run in listed) == ["late-1", "late-2"]
    assert [len(overdue("-w", name)) for name in ("late-1", "delayed", "in time")] == [1, 0, 0]
    series = 'everspan_stuck_executions{cause="overdue",namespace="default"} 2'
    until(lambda: series in server.metrics(), series)

    everspan("namespace", "update", "default", "--expected-duration=It's an order=")
    assert overdue() == []
