"""A node whose disk fails to sync, or does not answer: others lead."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib

import pytest
import requests
from temporalio.client import Client

from disks import no_panic
from nodes import cluster as make
from starts import Load
from support.cluster.failing_syncs import preloaded
from support.polling import until
from support.timing import sized

pytestmark = pytest.mark.everspan


async def test_it_ends_and_begins_anew(tmp_path: pathlib.Path) -> None:
    """No call at another node fails meanwhile, and nothing acknowledged is lost."""
    flag = tmp_path / "syncs-fail"
    cluster = make(tmp_path)
    broken, *others = cluster.nodes
    broken.environment = preloaded(tmp_path, "FAILING_SYNCS", flag)
    with cluster:
        load = Load([await Client.connect(node.address) for node in others])
        async with load.running():
            await asyncio.to_thread(cluster.await_settled, {1: 4, 2: 4, 3: 4})
            flag.touch()
            assert await asyncio.to_thread(broken.ends) == 1
            count = len(load.started)
            await asyncio.to_thread(cluster.await_leaders)
            # It does not start either where it cannot be sure of what it writes.
            broken.spawn()
            assert await asyncio.to_thread(broken.ends) == 1
            flag.unlink()
            broken.spawn()
            await asyncio.to_thread(broken.await_serving)
            await asyncio.to_thread(cluster.await_settled, {1: 4, 2: 4, 3: 4})
            assert len(load.started) > count
        assert "the process is exiting so that its supervisor restarts it" in broken.messages()
        no_panic(broken.log.read_text())
        # What it has now is needed.
        others[0].kill9()
        await asyncio.to_thread(cluster.await_leaders)
        await load.finish(await Client.connect(broken.address))


@pytest.mark.alone
async def test_a_disk_that_does_not_answer_holds_nobody_up(tmp_path: pathlib.Path) -> None:
    """Its node takes calls still, and has others answer them; it goes on when the disk does."""
    flag = tmp_path / "syncs-hang"
    cluster = make(tmp_path)
    stuck = cluster.nodes[0]
    stuck.environment = preloaded(tmp_path, "HANGING_SYNCS", flag)
    with cluster:
        load = Load([await Client.connect(node.address) for node in cluster.nodes])
        async with load.running():
            await asyncio.to_thread(cluster.await_settled, {1: 4, 2: 4, 3: 4})
            flag.touch()
            count = len(load.started)
            # Each of the four that start them waits once at most, until others lead.
            enough = lambda: len(load.started) > count + sized(80, 200)  # noqa: E731
            await asyncio.to_thread(until, enough, stuck.tail)
            flag.unlink()
            await asyncio.to_thread(cluster.await_settled, {1: 4, 2: 4, 3: 4})
        assert load.slowest < 10
        await load.finish(load.clients[0])


def test_a_single_node_ends_too(tmp_path: pathlib.Path) -> None:
    flag = tmp_path / "syncs-fail"
    [node] = make(tmp_path, count=1).nodes
    node.config.write_text(node.config.read_text().partition("[cluster]")[0])
    node.environment = preloaded(tmp_path, "FAILING_SYNCS", flag)
    node.start()
    try:
        flag.touch()
        start = {"workflowType": {"name": "T"}, "taskQueue": {"name": "q"}}
        url = f"http://{node.http}/api/v1/namespaces/default/workflows/w"
        with contextlib.suppress(requests.ConnectionError):
            assert not requests.post(url, json=start, timeout=60).ok
        assert node.ends() == 1
        flag.unlink()
        node.start()
    finally:
        if node.running:
            node.kill9()
