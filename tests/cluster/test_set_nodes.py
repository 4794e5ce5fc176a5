"""A rollout is taken back while its new nodes start."""

from __future__ import annotations

import pathlib

import pytest

from nodes import Cluster, Node
from nodes import cluster as make
from support import harness
from support.cluster.disk_faults import assert_kept, start_some
from support.polling import until
from support.timing import long_case

pytestmark = pytest.mark.everspan


def set_nodes(cluster: Cluster, count: int) -> None:
    done = cluster.command("set-nodes", ",".join(map(str, range(1, count + 1))))
    assert done.returncode == 0, done.stderr


def assert_kept_out(node: Node) -> None:
    node.spawn()
    waits = "waiting to join: this node is excluded by set-nodes"
    until(lambda: waits in node.messages() or node.is_ready(), node.tail)
    assert not (node.data / "everspan.joined").exists()


@pytest.mark.parametrize(
    ("size", "early"), [(1, 1), long_case(1, 0), long_case(3, 0), long_case(3, 1), long_case(3, 2)]
)
def test_nodes_that_start_around_a_reduction_can_be_stopped(
    tmp_path: pathlib.Path, size: int, early: int
) -> None:
    """Of two new nodes, the early ones have just joined. The others try after the command."""
    with make(tmp_path, size) as cluster:
        one = cluster.nodes[0]
        set_nodes(cluster, size + 2)
        new = [cluster.new_node(), cluster.new_node()]
        for node in new[:early]:
            node.spawn()
        until(lambda: len(cluster.look()["nodes"]) == size + early, one.tail)
        set_nodes(cluster, size)
        for node in new[:early]:
            node.kill9()
        one.restart()
        for node in new[early:]:
            assert_kept_out(node)
            node.kill9()
        cluster.await_meta_voters(*range(1, size + 1))
        ids = start_some(one)

        for node in new:
            node.spawn()
        set_nodes(cluster, size + 2)
        until(lambda: all(node.is_ready() for node in new), new[1].tail)
        cluster.await_meta_voters(*range(1, size + 3))
        assert_kept(new[1], ids)


def test_add_node_admits_its_node(tmp_path: pathlib.Path) -> None:
    with make(tmp_path, 1) as cluster:
        set_nodes(cluster, 1)
        assert_kept_out(two := cluster.new_node())
        done = cluster.command("add-node", "--peer-address", f"127.0.0.1:{harness.free_port()}")
        assert "node_id = 2" in done.stdout, done.stderr
        until(two.is_ready, two.tail)


@pytest.mark.long
def test_a_node_that_nobody_stops_joins_without_a_command(tmp_path: pathlib.Path) -> None:
    with make(tmp_path, 1) as cluster:
        set_nodes(cluster, 1)
        assert_kept_out(two := cluster.new_node())
        until(two.is_ready, two.tail, timeout=180)
        cluster.await_meta_voters(1, 2)
