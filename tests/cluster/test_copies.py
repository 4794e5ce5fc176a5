"""A replica that was away so long that the others' logs have let go what it lacks: it copies rows,
and is then as good as any other."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
import re
from collections.abc import Iterator

import pytest
import requests
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client

from nodes import Cluster
from nodes import cluster as make
from support.cluster.disk_faults import empty
from support.cluster.log_truncation import FORGETFUL, fill, let_go, times
from support.cluster.narrow_links import narrow_proxy, spawn_narrow
from support.polling import until
from support.timing import long_case

pytestmark = pytest.mark.everspan


@pytest.fixture
def forgetful(tmp_path: pathlib.Path) -> Iterator[Cluster]:
    with make(tmp_path, environment=FORGETFUL) as own:
        yield own


@pytest.mark.parametrize("crash", [long_case(False), True])
async def test_a_node_that_was_away_copies_rows(forgetful: Cluster, crash: bool) -> None:
    """All that was acknowledged while it was away is there when it is needed, also if it is killed
    while it copies."""
    first, second, third = forgetful.nodes
    ids = await fill(first, 20)
    third.kill9()
    ids += await fill(first, 600)
    ids += await let_go([first, second])
    third.spawn()
    if crash:
        began = lambda: times(third, "copying data from another node") > 0  # noqa: E731
        await asyncio.to_thread(until, began, third.tail, every=0.05)
        third.kill9()
        third.spawn()
    await asyncio.to_thread(third.await_serving)
    # The log may have kept all that one of the shards lacks.
    await asyncio.to_thread(forgetful.await_settled, dict.fromkeys([1, 2, 3], forgetful.shards))
    assert times(third, "copied the data") > 0
    # What comes after the copy reaches it by the log.
    ids += await fill(second, 20)
    first.kill9()
    await asyncio.to_thread(forgetful.await_leaders)
    client = await Client.connect(third.address)
    found = {w.id async for w in client.list_workflows("WorkflowType = 'Kept'")}
    assert found == set(ids)
    # It leads, alone with one more, what it copied.
    second.kill9()
    first.start()
    await asyncio.to_thread(forgetful.await_leaders)
    for i in ids[::40]:
        description = await client.get_workflow_handle(i).describe()
        assert description.id == i
    found = {w.id async for w in client.list_workflows("WorkflowType = 'Kept'")}
    assert found == set(ids)


async def test_node_copies_a_small_shard_instead_of_replaying_overwritten_heartbeats(
    tmp_path: pathlib.Path,
) -> None:
    retaining = FORGETFUL | {"EVERSPAN_CLUSTER_LAG_DISK_BYTES_MAX": str(1 << 30)}
    with make(tmp_path, environment=retaining) as cluster:
        one, two, three = cluster.nodes
        three.kill9()
        await asyncio.to_thread(cluster.await_leaders)
        service = (await Client.connect(one.address)).workflow_service
        queue = {"namespace": "default", "task_queue": {"name": "render"}}
        start = api.StartActivityExecutionRequest(
            activity_id="render", request_id="render", activity_type={"name": "Render"}, **queue
        )
        start.start_to_close_timeout.FromSeconds(3_600)
        await service.start_activity_execution(start, retry=True)
        task = await service.poll_activity_task_queue(api.PollActivityTaskQueueRequest(**queue))
        for _ in range(80):
            details = {"payloads": [{"data": os.urandom(400_000)}]}
            heartbeat = api.RecordActivityTaskHeartbeatRequest(
                namespace="default", task_token=task.task_token, details=details
            )
            await service.record_activity_task_heartbeat(heartbeat, retry=True)
        reason = "a copy of the shard is smaller than the missed changes"
        until(lambda: all(reason in node.log.read_text() for node in (one, two)), one.tail)
        three.start()
        await asyncio.to_thread(cluster.await_settled, dict.fromkeys([1, 2, 3], cluster.shards))
        until(lambda: times(three, "copied the data") == 1, three.tail)
        assert cluster.command("verify").stdout.count("the same on 1,2,3") == cluster.shards


async def test_a_slow_copy_shows_its_progress_and_outlasts_the_writes(
    tmp_path: pathlib.Path,
) -> None:
    retaining = FORGETFUL | {"EVERSPAN_CLUSTER_LAG_DISK_BYTES_MAX": str(1 << 30)}
    progress = re.compile(
        r"ode 3 is copying .*: it has [\d.]+ \w+ of about [\d.]+ MB, about .* left"
    )
    with make(tmp_path, environment=retaining) as cluster, contextlib.ExitStack() as proxies:
        one, two, three = cluster.nodes
        await fill(one, 2_000)
        empty(three)
        await spawn_narrow(cluster, proxies, 700_000)

        def status() -> str:
            return cluster.command("status").stdout

        def page() -> str:
            html = {"Accept": "text/html"}
            return requests.get(
                f"http://{one.http}/ui/default/cluster", headers=html, timeout=30
            ).text

        def retained() -> list[float]:
            return [node.metric("everspan_log_retained_bytes") for node in (one, two)]

        await asyncio.to_thread(until, lambda: progress.search(status()), status)
        await asyncio.to_thread(until, lambda: progress.search(page()), page)
        # Memory holds 1 MB of these 6.
        await fill(one, 1_200)
        await asyncio.to_thread(until, three.is_ready, three.tail)
        await asyncio.to_thread(until, lambda: retained() == [0, 0], status)
        assert times(three, "copying data from another node") <= cluster.shards
        (await asyncio.to_thread(cluster.command, "verify")).check_returncode()


async def test_a_node_that_missed_a_few_large_changes_degrades_the_cluster(
    tmp_path: pathlib.Path,
) -> None:
    retaining = FORGETFUL | {"EVERSPAN_CLUSTER_LAG_DISK_BYTES_MAX": str(1 << 30)}
    with make(tmp_path, environment=retaining) as cluster, contextlib.ExitStack() as proxies:
        one, two, three = cluster.nodes
        # Leaders send entries on connections that they open, so the proxy stands before node 3.
        proxy = await narrow_proxy(cluster.founders[3], 2_000_000)
        proxies.callback(proxy.close)
        founders = cluster.founders | {3: f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"}
        peers = ",".join(f"{number}={address}" for number, address in founders.items())
        for node in (one, two):
            await asyncio.to_thread(node.stop)
            node.environment = retaining | {"EVERSPAN_CLUSTER_NODES": peers}
            await asyncio.to_thread(node.start)
        await fill(one, 50)
        three.kill9()
        await asyncio.to_thread(cluster.await_leaders)
        client = await Client.connect(one.address)
        # One ID, so that one shard gets all 30 MB.
        handle = await client.start_workflow("Kept", id="large", task_queue="nobody")
        for _ in range(60):
            await handle.signal("data", os.urandom(500_000))
        three.spawn()

        def status() -> str:
            return cluster.command("status").stdout

        lag = re.compile(r"degraded.*node 3 is catching up: it lacks about [\d.]+ [kM]B", re.DOTALL)
        await asyncio.to_thread(until, lambda: lag.search(status()), status)
        await asyncio.to_thread(until, three.is_ready, three.tail)
        await asyncio.to_thread(until, lambda: cluster.command("status").returncode == 0, status)
        assert times(three, "copying data from another node") == 0
