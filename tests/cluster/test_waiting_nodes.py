"""Nodes that start, and wait for others. Nobody may take them for dead meanwhile."""

from __future__ import annotations

import pathlib

import pytest
import requests

from nodes import Node
from nodes import cluster as make
from polling import until

pytestmark = pytest.mark.everspan


def health(node: Node) -> tuple[int, int]:
    """Whether the process runs, and whether the node takes calls; zeros without an answer."""
    try:
        alive, ready = (
            requests.get(f"http://{node.http}{path}", timeout=10).status_code
            for path in ("/healthz", "/readyz")
        )
    except requests.ConnectionError:
        return 0, 0
    return alive, ready


def test_a_waiting_node_is_alive_and_not_ready(tmp_path: pathlib.Path) -> None:
    """As the first one of a new cluster, until the others are there."""
    cluster = make(tmp_path)
    first = cluster.nodes[0]
    try:
        first.spawn()
        until(lambda: health(first) == (200, 503), first.tail)
        assert requests.get(f"http://{first.http}/metrics", timeout=10).status_code == 503
        cluster.start()
        until(lambda: health(first) == (200, 200), first.tail)
    finally:
        cluster.stop()


def test_founders_create_no_cluster_beside_a_living_one(tmp_path: pathlib.Path) -> None:
    """Node 1 founded one alone. Founders whose third is silent show when the others would go on."""
    (tmp_path / "control").mkdir()
    cluster, control = make(tmp_path), make(tmp_path / "control")
    first, *new = cluster.nodes
    first.environment = {"EVERSPAN_CLUSTER_NODES": f"1={cluster.founders[1]}"}

    def warnings(node: Node) -> int:
        return sum("not creating a cluster" in message for message in node.messages())

    try:
        first.start()
        for node in new:
            node.spawn()
        until(lambda: all(health(node) == (200, 503) for node in new), new[0].tail)
        for node in control.nodes[1:]:
            node.spawn()
        until(lambda: all(map(warnings, new)), new[0].tail)
        # A founder that restarts is not silent either.
        first.kill9()
        control.nodes[1].await_serving()
        assert not any((node.data / "everspan.joined").exists() for node in new)
    finally:
        for node in cluster.running + control.running:
            node.kill9()
