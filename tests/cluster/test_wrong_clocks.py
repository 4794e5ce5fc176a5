"""The majority's clock decides."""

from __future__ import annotations

import pathlib
from collections.abc import Iterator

import pytest

from archives import HOUR, Clock
from nodes import Cluster, Node
from nodes import cluster as make
from support.newer_api import Api, kind_of
from support.polling import becomes, until

pytestmark = pytest.mark.everspan

ORDERS = [f"order-{number}" for number in range(16)]
WAITS = "the nodes' clocks disagree, and none has a majority: this node waits"

Site = tuple[Cluster, list[Clock]]


@pytest.fixture
def site(tmp_path: pathlib.Path) -> Iterator[Site]:
    """Each node has its own clock. The workflows time out in four hours."""
    cluster, clocks = make(tmp_path), []
    for node in cluster.nodes:
        (directory := tmp_path / f"clock-{node.number}").mkdir()
        clocks.append(Clock(directory, begins_now=True))
        node.environment = clocks[-1].environment | {"EVERSPAN_STORAGE_RESERVE_BYTES": "0"}
    with cluster:
        for name in ORDERS:
            Api(cluster.nodes[0].address).start(
                name, workflow_execution_timeout={"seconds": 4 * HOUR}
            )
        yield cluster, clocks


def timed_out(node: Node) -> int:
    api = Api(node.address)
    return sum(kind_of(api.events(name)[-1]) == "workflow_execution_timed_out" for name in ORDERS)


def test_only_a_jump_of_the_majority_counts(site: Site) -> None:
    cluster, clocks = site
    one, two, three = cluster.nodes
    until(lambda: three.metric("everspan_shard_actors"), "node 3 leads nothing")
    clocks[2].jump(8 * HOUR)
    becomes(cluster.causes, {("clock", 3)})
    becomes(lambda: three.metric("everspan_shard_actors"), 0)
    assert timed_out(three) == 0

    two.stop()
    becomes(cluster.causes, {("clock", 1), ("node_down", 2), ("clock", 3)})
    assert timed_out(one) == 0
    clocks[2].jump(-8 * HOUR)
    two.start()
    becomes(cluster.causes, set())
    until(lambda: three.metric("everspan_shard_actors"), "node 3 does not lead again")
    assert timed_out(one) == 0

    for clock in clocks:
        clock.jump(8 * HOUR)
    becomes(lambda: timed_out(one), len(ORDERS))
    becomes(cluster.causes, set())


@pytest.mark.parametrize("is_corrected", [False, True])
def test_a_node_boots_a_month_ahead_while_another_is_late(site: Site, is_corrected: bool) -> None:
    cluster, clocks = site
    one, two, three = cluster.nodes
    cluster.stop()
    clocks[2].jump(720 * HOUR)
    # Alone, it starts without a comparison.
    three.start()
    one.spawn()
    until(lambda: WAITS in one.messages() and WAITS in three.messages(), one.tail)
    assert three.metric("everspan_shard_actors") == 0
    if is_corrected:
        clocks[2].jump(-720 * HOUR)
        until(three.is_ready, three.tail)
    else:
        two.start()
        assert three.ends() == 1 and "s ahead of those of most nodes" in three.tail()
    until(one.is_ready, one.tail)
    cluster.await_leaders()
    assert timed_out(one) == 0


def test_a_wrong_clock_does_not_lead_during_a_restart(site: Site) -> None:
    cluster, clocks = site
    one, two, three = cluster.nodes
    three.stop()
    clocks[2].jump(45)
    three.start()
    becomes(cluster.causes, {("clock", 3)})
    two.stop()
    becomes(cluster.causes, {("clock", 1), ("node_down", 2), ("clock", 3)})
    becomes(lambda: one.metric("everspan_shard_actors"), cluster.shards)
    assert "node 3 has a clock that differs" in cluster.command("status").stdout
