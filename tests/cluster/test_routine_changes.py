"""Commands succeed through elections, and a mistyped address can be corrected."""

from __future__ import annotations

import pathlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from nodes import cluster as make
from support import harness
from support.polling import becomes, until

pytestmark = pytest.mark.everspan

COMMANDS = [
    "namespace create shop",
    "namespace update default --retention 90d",
    "limits concurrency set --task-queue new --rate 5/1s",
    "limits concurrency remove --task-queue old",
    "workflow start --type Any --task-queue q",
    "workflow list",
]


def test_commands_succeed_when_the_metadata_leader_dies(tmp_path: pathlib.Path) -> None:
    with make(tmp_path) as cluster, ThreadPoolExecutor(len(COMMANDS)) as pool:
        leader = cluster.nodes[cluster.look()["meta_leader"] - 1]
        survivor = cluster.others(leader)[0]

        def run(words: str) -> None:
            done = harness.run_everspan(*words.split(), "--address", survivor.address)
            assert done.returncode == 0, done

        run("limits concurrency set --task-queue old --permits 1")
        # A paused node takes the requests, so their outcome is unknown.
        leader.pause()
        results = pool.map(run, COMMANDS)
        until(lambda: cluster.look(survivor)["meta_leader"] != leader.number, "an election")
        leader.kill9()
        list(results)


def test_a_node_joins_once_its_address_is_corrected(tmp_path: pathlib.Path) -> None:
    with make(tmp_path) as cluster:
        new = cluster.new_node()
        new.environment = {
            "EVERSPAN_CLUSTER_ADVERTISED_ADDRESS": f"127.0.0.1:{harness.free_port()}"
        }
        new.spawn()
        warning = "other nodes do not reach this node at its address"
        until(lambda: warning in new.messages(), new.tail)
        new.kill9()
        new.environment = {}
        new.start()
        until(new.is_ready, new.tail)
        becomes(cluster.causes, set())
