"""Rolling restarts under load, and the simultaneous shutdown of all nodes."""

from __future__ import annotations

import asyncio
import json
import pathlib
import signal

from temporalio.client import Client

from nodes import Cluster, Node
from starts import Load
from support.cluster.log_truncation import fill, let_go, times
from support.polling import until

GIVES_UP = "stopping after cluster.stop_wait_ms_max"


def copies(node: Node) -> int:
    """Counts the shards that the node has copied. Release 0.5 logs the second text."""
    return times(node, "copied the data") + times(node, "copied the rows")


def said(node: Node, begin: str) -> list[dict[str, str]]:
    """The lines of its log whose message begins so."""
    lines = [json.loads(line) for line in node.log.read_text().splitlines() if line.endswith("}")]
    return [line for line in lines if line["message"].startswith(begin)]


def stop_together(cluster: Cluster) -> None:
    """Signals all nodes at once. None of them may wait until it gives up."""
    nodes = cluster.running
    for node in nodes:
        node.send(signal.SIGTERM)
    for node in nodes:
        assert node.ends() == 0, node.tail()
        assert not said(node, GIVES_UP), node.tail()


async def roll(cluster: Cluster, steps: list[tuple[Node, pathlib.Path | None]]) -> None:
    """Restarts each node, with a release or with this build, the moment the last one is ready.

    Each misses so much that it has to copy rows. It has them all when it is ready, or, if it is
    of a release, when the next node is gone. Clients of the other nodes start workflows all the
    time, and no call fails."""
    load, kept = Load([]), []
    clients = {node.number: await Client.connect(node.address) for node in cluster.nodes}
    # How many copies nodes had made when they had to be complete.
    complete: dict[int, int] = {}
    last = None
    for node, release in steps:
        load.clients = [clients[other.number] for other in cluster.others(node)]
        async with load.running():
            await asyncio.to_thread(node.stop)
            assert not said(node, GIVES_UP), node.tail()
            if last:
                complete.setdefault(last.number, copies(last))
            kept += await fill(cluster.others(node)[0], 400)
            kept += await let_go(cluster.others(node))
            if last:
                assert copies(last) == complete.pop(last.number), last.tail()
            before, last, node.release = copies(node), node, release
            node.spawn()
            await asyncio.to_thread(until, node.is_ready, node.tail)
            if not release:
                complete[node.number] = copies(node)
                assert complete[node.number] > before, node.tail()
    client = load.clients[0]
    await load.finish(client)
    assert {found.id async for found in client.list_workflows("WorkflowType = 'Kept'")} >= set(kept)
