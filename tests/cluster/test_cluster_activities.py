"""Activities without a workflow where leaders die, shards split, and nodes are updated."""

from __future__ import annotations

import asyncio
import pathlib
from datetime import timedelta

import pytest
from temporalio import activity
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import Worker

from nodes import cluster as make

pytestmark = pytest.mark.everspan

COUNT = 30
MINUTE = timedelta(minutes=1)


@activity.defn
async def second_time(number: int) -> int:
    if activity.info().attempt == 1:
        raise RuntimeError("the first attempt always fails")
    return number


async def test_they_survive_leaders_and_slots(tmp_path: pathlib.Path) -> None:
    """Each is done, and its client is told, whatever happens to its shard."""
    with make(tmp_path) as cluster:
        client = await Client.connect(cluster.nodes[0].address)
        soon = RetryPolicy(initial_interval=timedelta(milliseconds=100))
        for number in range(COUNT):
            await client.start_activity(
                second_time,
                number,
                id=f"activity-{number}",
                task_queue="q",
                start_to_close_timeout=MINUTE,
                retry_policy=soon,
            )
        killed = cluster.leader_of_most()
        await asyncio.to_thread(killed.kill9)
        await asyncio.to_thread(cluster.start)
        client = await Client.connect(cluster.others(killed)[0].address)
        handles = [client.get_activity_handle(f"activity-{number}") for number in range(COUNT)]
        results = asyncio.gather(*(handle.result() for handle in handles))
        done = await asyncio.to_thread(cluster.command, "split")
        assert done.returncode == 0, done.stderr
        async with Worker(client, task_queue="q", activities=[second_time]):
            done = await asyncio.to_thread(cluster.command, "merge")
            assert done.returncode == 0, done.stderr
            assert await results == list(range(COUNT))
        for handle in handles:
            # Wherever the worker's poll, the task queue and the shard are.
            info = (await handle.describe()).raw_info
            assert info.sdk_name == "temporal-python" and info.sdk_version
        count = await client.count_activities("ExecutionStatus = 'Completed'")
        assert count.count == COUNT
