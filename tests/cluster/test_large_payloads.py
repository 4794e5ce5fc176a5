"""Payloads near a raised limit pass through routing, replication and a node's absence."""

from __future__ import annotations

import pathlib
import random
from datetime import timedelta

import pytest
from raw_worker import RawWorker
from temporalio.client import Client

from nodes import cluster as make
from support.cluster.admin import run
from support.conversations import cli

pytestmark = [pytest.mark.everspan, pytest.mark.alone]


async def test_thirty_megabytes_on_three_nodes(tmp_path: pathlib.Path) -> None:
    data = random.Random(0).randbytes(30_000_000)
    cluster = make(tmp_path)
    for node in cluster.nodes:
        node.environment = node.environment | {"EVERSPAN_NODE_MEMORY_BYTES": str(2 << 30)}
    with cluster:
        first, second, absent = cluster.nodes
        cli(
            first, "limits", "set", "-n", "default", "--payload-bytes=32MiB", "--history-bytes=1GiB"
        )
        absent.stop()
        worker = RawWorker(await Client.connect(first.address), "large")
        # An unoptimized build on a busy machine can need more than the default ten seconds.
        await worker.client.start_workflow(
            "Raw", id="large", task_queue="large", task_timeout=timedelta(minutes=2)
        )
        await worker.decide(worker.activity("a", input={"payloads": [{"data": data}]}))
        worker = RawWorker(await Client.connect(second.address), "large")
        token, result = await worker.take_activity(), {"payloads": [{"data": data[::-1]}]}
        await worker.call("RespondActivityTaskCompleted", task_token=token, result=result)
        absent.start()
        client = await Client.connect(absent.address)
        events = (await client.get_workflow_handle("large").fetch_history()).events
        assert events[4].activity_task_scheduled_event_attributes.input.payloads[0].data == data
        completed = events[6].activity_task_completed_event_attributes
        assert completed.result.payloads[0].data == data[::-1]
        cluster.await_settled(dict.fromkeys((1, 2, 3), len(cluster.look()["shards"])))
        run(cluster, "verify")
