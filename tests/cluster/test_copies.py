"""A replica that was away so long that the others' logs have let go what it lacks: it copies rows,
and is then as good as any other."""

from __future__ import annotations

import asyncio
import pathlib
from collections.abc import Iterator

import pytest
from temporalio.client import Client

from nodes import Cluster
from nodes import cluster as make
from support.cluster.log_truncation import FORGETFUL, fill, let_go, times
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
