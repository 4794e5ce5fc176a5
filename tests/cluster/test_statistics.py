"""Totals of workflow and activity types are exact, and outlive their runs and their node."""

from __future__ import annotations

import contextlib
import json
import pathlib
import sqlite3
from typing import Any

import pytest
from temporalio.api.enums.v1 import EventType

from cluster_commands import works
from nodes import cluster as make
from support import harness
from support.harness import run_everspan
from support.newer_api import Api
from support.polling import becomes, retried, until

pytestmark = pytest.mark.everspan

COUNTS = ("started", "retried", "completed", "failed", "stopped")
DECLINED = {"message": "card 4711", "application_failure_info": {"type": "Declined"}}


def stats(address: str, *flags: str) -> dict[str, Any]:
    done = run_everspan("stats", "--json", "--address", address, *flags)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def counts(address: str, *flags: str) -> dict[str, list[int]]:
    found = stats(address, *flags)
    rows = found["workflow_types"] + found["activity_types"]
    return {row["name"]: [row["period"][name] for name in COUNTS] for row in rows}


def run_order(api: Api, name: str) -> None:
    """Completes a workflow whose activity needs two attempts."""
    api.start(name, workflow_type={"name": "Order"})
    activity = {
        "activity_id": "1",
        "activity_type": {"name": "charge"},
        "task_queue": {"name": name},
        "start_to_close_timeout": {"seconds": 600},
        "retry_policy": {"initial_interval": {"nanos": 1_000_000}},
    }
    api.respond(api.poll("Workflow", name), schedule_activity_task=activity)
    token = api.poll("Activity", name).task_token
    api.call("RespondActivityTaskFailed", task_token=token, failure=DECLINED)
    api.call("RespondActivityTaskCompleted", task_token=api.poll("Activity", name).task_token)
    api.respond(api.poll("Workflow", name), complete_workflow_execution={})


def test_retries_and_resets_are_no_new_starts(durable_server: harness.Process) -> None:
    address, api = durable_server.address, Api(durable_server.address)
    retry = {"initial_interval": {"nanos": 1_000_000}, "maximum_attempts": 2}
    api.start("order", retry_policy=retry)
    for _ in range(2):
        api.respond(api.poll("Workflow", "order"), fail_workflow_execution={"failure": DECLINED})
    completed = EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED
    [point] = [event.event_id for event in api.events("order") if event.event_type == completed]
    api.call(
        "ResetWorkflowExecution",
        workflow_execution={"workflow_id": "order"},
        workflow_task_finish_event_id=point,
        request_id="reset",
    )
    api.respond(api.poll("Workflow", "order"), complete_workflow_execution={})
    api.start("open")
    api.start("terminated")
    api.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": "terminated"})

    for since in ("10m", "24h", "397d"):
        assert counts(address, "--since", since) == {"Any": [3, 2, 1, 2, 1]}
    found = stats(address)
    assert found["workflow_types"][0]["open"] == 1
    [failure] = found["new_failures"]
    assert (failure["error_type"], failure["runs"]) == ("Declined", 2)
    listed = run_everspan(
        "workflow", "list", "--json", "--address", address, "-q", failure["filter"]
    )
    assert len(json.loads(listed.stdout)) == 2
    text = run_everspan("stats", "--address", address).stdout
    assert "Any fails with Declined" in text and "Counting began" in text and "4711" not in text
    too_long = run_everspan("stats", "--address", address, "--since=400d")
    assert too_long.returncode == 1 and "397 days" in too_long.stderr


def test_totals_outlive_runs_and_restarts_but_not_their_namespace(
    durable_server: harness.Process,
) -> None:
    server, api = durable_server, Api(durable_server.address, "shop")

    def stored_rows() -> int:
        server.stop()
        assert server.data_dir
        with contextlib.closing(sqlite3.connect(server.data_dir / "store" / "rows.db")) as database:
            query = "SELECT count(*) FROM rows WHERE substr(k, 5, 1) = CAST('S' AS BLOB)"
            [(count,)] = database.execute(query)
        server.start()
        return count

    api.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
    run_order(api, "order")
    api.call("DeleteWorkflowExecution", workflow_execution={"workflow_id": "order"})
    assert stored_rows() >= 7, "a head, and two types in three resolutions"
    assert counts(server.address, "-n=shop") == {
        "Order": [1, 0, 1, 0, 0],
        "charge": [1, 1, 1, 1, 0],
    }
    api.call("DeleteNamespace")
    until(lambda: "removed completely" in server.log.read_text(), server.tail)
    assert stored_rows() == 0


def test_totals_of_all_nodes_survive_splits_merges_a_failover_and_a_restore(
    tmp_path: pathlib.Path,
) -> None:
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    # With several namespaces, every split moves the totals of some.
    namespaces, backup = [f"shop-{n}" for n in range(8)], str(tmp_path / "backup")
    expected = [{"Order": [3, 0, 3, 0, 0], "charge": [3, 3, 3, 3, 0]}] * len(namespaces)

    def totals(node: harness.Process) -> list[dict[str, list[int]]]:
        return [counts(node.address, "-n", namespace) for namespace in namespaces]

    with make(tmp_path / "old") as old:
        for namespace in namespaces:
            api = Api(old.nodes[0].address, namespace)
            api.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
            for number in range(3):
                run_order(api, f"order-{number}")
        # The other nodes send their counts by themselves.
        becomes(lambda: totals(old.nodes[0]), expected)
        for command in ("split", "merge"):
            works(old.nodes[0].address, command)
            assert totals(old.nodes[1]) == expected, command
        works(old.nodes[0].address, "backup", "--to", backup)
        # Merged shards keep their Raft groups.
        old.shards *= 2
        lost = old.leader_of_most()
        lost.kill9()
        old.await_leaders()
        assert retried(lambda: totals(old.others(lost)[0]), AssertionError) == expected
    with make(tmp_path / "new") as new:
        works(new.nodes[0].address, "restore", "--from", backup)
        assert totals(new.nodes[1]) == expected
