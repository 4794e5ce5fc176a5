"""Faults that nodes have on purpose: each does what it says, and ends by itself."""

from __future__ import annotations

import asyncio
import contextlib
import uuid
from collections.abc import AsyncIterator, Iterator

import grpc
import pytest
from breaking import break_node, call
from temporalio.client import Client
from temporalio.service import RPCError

from nodes import Cluster, Node
from nodes import cluster as make
from support import harness
from support.cluster.admin import sees
from support.polling import until

pytestmark = pytest.mark.everspan


@pytest.fixture(scope="module")
def breakable(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster whose nodes were started for this."""
    directory = tmp_path_factory.mktemp("breakable")
    own = make(directory)
    for node in own.nodes:
        node.arguments = ["--chaos", str(directory / f"node-{node.number}.acknowledged")]
    with own:
        yield own


@contextlib.asynccontextmanager
async def starts(node: Node) -> AsyncIterator[None]:
    """Starts workflows through a node meanwhile, so that all nodes write."""

    async def start() -> None:
        client = await Client.connect(node.address)
        while True:
            with contextlib.suppress(RPCError):
                await client.start_workflow("None", id=str(uuid.uuid4()), task_queue="nobody")

    task = asyncio.create_task(start())
    yield
    task.cancel()


def test_a_node_that_was_not_started_for_it_cannot_be_broken(server: harness.Server) -> None:
    """No call breaks it, and it does not say that it could."""
    for method, request in (("StartFault", b"\x08\x01"), ("EndFault", b"")):
        with pytest.raises(grpc.RpcError) as refused:
            call(server, method, request)
        assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    metrics = server.metrics()
    assert "everspan_breakable" not in metrics


def test_nodes_say_that_they_may_be_broken(breakable: Cluster) -> None:
    """In the log, in `cluster status` and in /metrics."""
    node = breakable.nodes[0]
    assert any("fault injection is enabled" in message for message in node.messages())
    until(
        lambda: "fault injection is enabled on nodes 1,2,3" in breakable.command("status").stdout,
        lambda: breakable.command("status").stdout,
    )
    assert (node.metric("everspan_breakable"), node.metric("everspan_broken")) == (1, 0)


@pytest.mark.parametrize("sides", [("cut_from", "cut_to"), ("cut_from",)])
def test_a_node_is_cut_off_for_a_while(breakable: Cluster, sides: tuple[str, ...]) -> None:
    """Both ends notice, and find each other again though nobody ends it."""
    one, two, three = breakable.nodes
    until(lambda: sees(breakable, one, two), two.tail)
    break_node(two, lasts_ms=4_000, **{side: [1, 3] for side in sides})
    with pytest.raises(grpc.RpcError, match="another injected fault"):
        break_node(two, lasts_ms=1)
    until(
        lambda: not sees(breakable, one, two) and not sees(breakable, two, one),
        two.tail,
        every=0.05,
    )
    assert sees(breakable, one, three)
    until(lambda: sees(breakable, one, two) and sees(breakable, two, one), two.tail)
    assert two.metric("everspan_broken") == 0


async def test_a_disk_is_full_or_slow_for_a_while(breakable: Cluster) -> None:
    """A full one takes nothing, a slow one takes longer, and then all is as before."""
    one, two, _ = breakable.nodes

    def written() -> tuple[float, float]:
        name = "everspan_log_write_seconds"
        return two.metric(f"{name}_sum"), two.metric(f"{name}_count")

    async with starts(one):
        break_node(two, lasts_ms=3_000, is_disk_full=True)
        await asyncio.to_thread(
            until, lambda: two.metric("everspan_log_stalled") == 1, two.tail, every=0.05
        )
        await asyncio.to_thread(until, lambda: two.metric("everspan_log_stalled") == 0, two.tail)
        await asyncio.to_thread(until, lambda: two.metric("everspan_broken") == 0, two.tail)
        break_node(two, lasts_ms=60_000, sync_delay_ms=300)
        seconds, count = written()
        await asyncio.to_thread(until, lambda: written()[1] >= count + 4, two.tail, every=0.05)
        # The first write may have begun before.
        assert written()[0] - seconds >= 3 * 0.3
        call(two, "EndFault")
        assert two.metric("everspan_broken") == 0


def test_a_clock_is_ahead_for_a_while(breakable: Cluster) -> None:
    """The node takes it for a jump of the machine's clock, and back."""
    node = breakable.nodes[2]
    break_node(node, lasts_ms=3_000, clock_ahead_ms=5_000)
    for word in ("ahead", "back"):
        until(
            lambda word=word: any(f"clock jumped {word}" in m for m in node.messages()), node.tail
        )
