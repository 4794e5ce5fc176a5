"""Reads a cluster's protocol versions, and restarts a node with other settings."""

from __future__ import annotations

from nodes import Cluster, Node


def protocol(cluster: Cluster) -> tuple[int, list[int]]:
    """The one that is spoken, and the newest of each node."""
    seen = cluster.look()
    return seen["protocol"], [node["protocol"] for node in seen["nodes"]]


def again(cluster: Cluster, node: Node, environment: dict[str, str]) -> None:
    """Has a node stop in order and start anew, and waits until it has its part."""
    node.stop()
    node.environment = environment
    node.spawn()
    node.await_serving()
    cluster.await_settled({1: 4, 2: 4, 3: 4})
