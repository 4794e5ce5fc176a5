"""A blocked log blocks no shard, and a blocked shard thread loses its leaderships."""

from __future__ import annotations

import asyncio
import os
import pathlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from temporalio.client import Client

from nodes import cluster as make
from support import harness
from support.failpoints import Failpoints
from support.newer_api import Api, kind_of
from support.polling import PATIENCE, becomes, until

pytestmark = pytest.mark.everspan


async def test_other_nodes_take_over_from_a_stalled_thread(tmp_path: pathlib.Path) -> None:
    cluster, bugs = make(tmp_path), Failpoints(tmp_path / "planted")
    healthy, _, stalled = cluster.nodes
    stalled.environment = bugs.environment
    with cluster:
        api, names = Api(healthy.address), [f"order-{n}" for n in range(48)]
        until(lambda: stalled.metric("everspan_shard_actors"), "node 3 leads a shard")
        bugs.plant(*(f"hang timer {name}" for name in names))
        with ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(lambda name: api.start(name, workflow_run_timeout={"seconds": 3}), names))
        becomes(cluster.causes, {("stalled", 3)})
        until(
            lambda: {shard["leader"] for shard in cluster.look()["shards"]} <= {1, 2},
            "nodes 1 and 2 lead all shards",
        )
        assert not stalled.is_ready()
        assert "does not respond" in Api(stalled.address).refusal("ListWorkflowExecutions")
        becomes(
            lambda: {kind_of(api.events(name)[-1]) for name in names},
            {"workflow_execution_timed_out"},
        )
        client = await Client.connect(healthy.address)
        await asyncio.gather(
            *(client.start_workflow("Any", id=name, task_queue=name) for name in names)
        )
        assert all(api.poll("Workflow", name).task_token for name in names)

        bugs.plant()
        becomes(cluster.causes, set())
        until(stalled.is_ready, "node 3 is ready again")
        assert cluster.command("verify").returncode == 0


def test_a_blocked_log_drops_lines_but_keeps_the_last(tmp_path: pathlib.Path) -> None:
    server = harness.process(tmp_path, arguments=["--log-level", "info,everspan_gateway=debug"])
    os.mkfifo(server.log)
    with (
        open(os.open(server.log, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader,
        ThreadPoolExecutor() as pool,
        server.killed_afterwards(),
    ):
        # Reading the pipe for a failure's message would never end.
        server.log = pathlib.Path(os.devnull)
        api = Api(server.address)
        # Each rejection is logged with the workflow ID.
        for _ in range(1_500):
            api.refusal("DescribeWorkflowExecution", execution={"workflow_id": "x" * 900})
        assert "everspan_log_lines_dropped_total 0" not in server.metrics()
        api.start("late", workflow_run_timeout={"nanos": 1_000_000})
        becomes(lambda: kind_of(api.events("late")[-1]), "workflow_execution_timed_out")

        os.set_blocking(reader.fileno(), True)
        log = pool.submit(reader.read)
        server.stop()
        text = log.result(PATIENCE).decode()
        assert "log lines were dropped" in text and '"message":"stopped"' in text
