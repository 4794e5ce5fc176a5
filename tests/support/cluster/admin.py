"""Runs admin commands and reads a node's view of the cluster."""

from __future__ import annotations

import subprocess

from nodes import Cluster, Node
from support import harness


def sees(cluster: Cluster, node: Node, other: Node) -> bool:
    """Whether a node says that another one answers."""
    nodes = cluster.look(node)["nodes"]
    return next(n["is_there"] for n in nodes if n["id"] == other.number)


def recover(node: Node, *arguments: str) -> subprocess.CompletedProcess:
    """The command, for a node that is stopped."""
    return harness.run_everspan("recover", "--config", str(node.config), *arguments)


def run(cluster: Cluster, *arguments: str) -> str:
    """What a command says that is done."""
    done = cluster.command(*arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout
