"""Holds what a workflow costs in commits, logged bytes and stored bytes.

The test makes the calls of an SDK, with a sticky queue and eager activities. It makes each call
only once the next poll waits, so no count depends on the speed of the machine.
"""

from __future__ import annotations

import pathlib
import sqlite3
import statistics
from contextlib import closing
from typing import NamedTuple

import grpc
import pytest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

from support import harness
from support.benches.proposals import proposed, run_workflow
from support.waiting_polls import ONE_THREAD

pytestmark = pytest.mark.everspan


class Cost(NamedTuple):
    commits: float
    logged_bytes: float
    # Keys and values, without the database's own overhead.
    stored_bytes: float


# By the number of activities. Bytes are 5 % above what was counted, since times vary in length.
# Lower them when the server gets cheaper.
LIMITS = {1: Cost(4, 5_850, 2_530), 10: Cost(22, 23_050, 3_470)}
WORKFLOWS = 7


def stored_bytes(data: pathlib.Path) -> float:
    """The bytes of all rows of a stopped node, except statistics, which grow with time."""
    query = """SELECT total(length(k)) + total(length(v)) + (SELECT total(length(v)) FROM large)
               FROM rows WHERE substr(k, 5, 1) != CAST('S' AS BLOB)"""
    with closing(sqlite3.connect(data / "store" / "rows.db")) as database:
        return database.execute(query).fetchone()[0]


@pytest.mark.parametrize("activities", LIMITS)
def test_a_workflow_costs_no_more_than_this(tmp_path: pathlib.Path, activities: int) -> None:
    data = tmp_path / "data"
    node = harness.process(tmp_path, data, ["--shards", "1"])
    node.environment.update(ONE_THREAD)
    # The first workflow of a shard writes rows that the others share.
    with node, grpc.insecure_channel(node.address) as channel:
        run_workflow(WorkflowServiceStub(channel), 1)
    stored_before = stored_bytes(data)

    commits, logged = [], []
    with node, grpc.insecure_channel(node.address) as channel:
        for _ in range(WORKFLOWS):
            before = proposed(node)
            run_workflow(WorkflowServiceStub(channel), activities)
            after = proposed(node)
            commits.append(after[0] - before[0])
            logged.append(after[1] - before[1])

    # The node's own work may add a commit to a workflow, but not to most of them.
    stored = (stored_bytes(data) - stored_before) / WORKFLOWS
    cost = Cost(statistics.median(commits), statistics.median(logged), round(stored))
    print(cost, commits, logged)
    for name, count, limit in zip(Cost._fields, cost, LIMITS[activities], strict=True):
        assert count <= limit, f"{name}: find what grew, or raise the limit and say why"
        assert count > 0.8 * limit, f"{name}: lower the limit"
