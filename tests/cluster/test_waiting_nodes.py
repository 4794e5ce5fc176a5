"""Nodes that start, and wait for others. Nobody may take them for dead meanwhile."""

from __future__ import annotations

import json
import pathlib
import re

import pytest
import requests

from nodes import Node
from nodes import cluster as make
from support import harness
from support.polling import becomes, until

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
        until(lambda: "waits for the other nodes" in cluster.command("status").stderr, first.tail)
        cluster.start()
        until(lambda: health(first) == (200, 200), first.tail)
    finally:
        cluster.stop()


def test_founders_create_no_cluster_beside_a_living_one(tmp_path: pathlib.Path) -> None:
    """Node 1 founded one alone."""
    cluster = make(tmp_path)
    first, *new = cluster.nodes
    first.environment = {
        "EVERSPAN_CLUSTER_NODES": f"1={cluster.founders[1]}",
        "EVERSPAN_CLUSTER_NAME": "other",
    }

    def warnings(node: Node) -> int:
        return sum("not creating a cluster" in message for message in node.messages())

    try:
        first.start()
        for node in new:
            node.spawn()
        until(lambda: all(health(node) == (200, 503) for node in new), new[0].tail)
        until(lambda: all(map(warnings, new)), new[0].tail)
        assert not any((node.data / "everspan.joined").exists() for node in new)
    finally:
        cluster.stop()


def test_the_values_of_the_founding_win_over_settings(tmp_path: pathlib.Path) -> None:
    """On the node that has stored them, and on new ones."""
    cluster = make(tmp_path, environment={"EVERSPAN_SHARDS_COUNT": "8"})
    first = cluster.nodes[0]
    first.environment = {"EVERSPAN_CLUSTER_NODES": f"1={cluster.founders[1]}"}
    try:
        first.start()
        founded = cluster.look()["id"]
        first.stop()
        first.environment = cluster.nodes[1].environment
        cluster.start()
        cluster.await_settled({1: 4, 2: 4, 3: 4})
        for node in cluster.nodes:
            assert cluster.look(node)["id"] == founded
            assert "was created with other values" in node.log.read_text()
    finally:
        cluster.stop()


def test_a_name_that_does_not_resolve_is_logged(tmp_path: pathlib.Path) -> None:
    cluster = make(tmp_path)
    first = cluster.nodes[0]
    # The label is too long for DNS, so the resolver asks no server.
    unknown = f"{'x' * 64}.invalid:7253"
    nodes = f"1={cluster.founders[1]},2={cluster.founders[2]},3={unknown}"
    first.environment = {"EVERSPAN_CLUSTER_NODES": nodes}

    def warnings() -> list[str]:
        return [line for line in first.log.read_text().splitlines() if "does not resolve" in line]

    first.spawn()
    try:
        until(warnings, first.tail)
    finally:
        first.kill9()
    [warning] = warnings()
    assert unknown in warning


def test_statuses_follow_the_loss_of_nodes(tmp_path: pathlib.Path) -> None:
    with make(tmp_path) as cluster:
        first, second, third = cluster.nodes

        def checks() -> list[int]:
            urls = (f"http://{first.http}/{path}" for path in ("readyz", "quorumz", "primaryz"))
            return [requests.get(url, timeout=10).status_code for url in urls]

        def exit_codes() -> list[int]:
            check = ["server", "--config", first.config, "--check-health"]
            return [harness.run_everspan(*check, *more).returncode for more in ([], ["--quorum"])]

        def states() -> list[str]:
            return [line.split()[3] for line in cluster.command("nodes").stdout.splitlines()[1:]]

        becomes(checks, [200, 200, 200])
        third.kill9()
        becomes(states, ["up", "up", "down"])
        becomes(checks, [200, 200, 200])
        becomes(exit_codes, [0, 0])
        second.kill9()
        becomes(checks, [200, 503, 503])
        assert exit_codes() == [0, 1]
        third.start()
        becomes(checks, [200, 200, 200])


def test_the_check_of_the_compose_file_needs_a_leader(tmp_path: pathlib.Path) -> None:
    """The only shard loses its majority, while the meta group keeps its own."""
    [line] = re.findall(r"test: (.*)", (harness.ROOT / "deploy/docker-compose.yml").read_text())

    def check(node: Node) -> int:
        words = [node.config if word.endswith(".toml") else word for word in json.loads(line)[2:]]
        return harness.run_everspan(*words).returncode

    cluster = make(tmp_path, 5, {"EVERSPAN_SHARDS_COUNT": "1"})
    cluster.shards = 1
    with cluster:
        cluster.await_settled({})
        becomes(lambda: list(map(check, cluster.nodes)), [0] * 5)
        [shard] = cluster.look()["shards"]
        followers = [cluster.nodes[n - 1] for n in shard["voters"] if n != shard["leader"]]
        for node in followers:
            node.kill9()
        becomes(lambda: list(map(check, cluster.running)), [1] * 3)
        other = cluster.running[0]
        answer = requests.get(f"http://{other.http}/quorumz", timeout=10)
        assert answer.text == "no shard has a leader\n"
        becomes(lambda: harness.health(other.address, "everspan.Primary"), 2)
        followers[0].spawn()
        becomes(lambda: list(map(check, cluster.running)), [0] * 4)
        becomes(lambda: harness.health(other.address, "everspan.Primary"), 1)


def test_configured_namespaces_follow_a_thaw(tmp_path: pathlib.Path) -> None:
    """The node started while the cluster was frozen."""
    (tmp_path / "new").mkdir()
    backup, late = str(tmp_path / "backup"), {"EVERSPAN_NAMESPACES_CREATE": "late"}
    with make(tmp_path, count=1) as old:
        assert old.command("backup", "--to", backup).returncode == 0
    with make(tmp_path / "new", count=1) as new:
        url = f"http://{new.nodes[0].http}/api/v1/namespaces/late"
        assert new.command("restore", "--from", backup).returncode == 0
        new.nodes[0].environment = late
        new.nodes[0].restart()
        assert requests.get(url, timeout=10).status_code == 404
        assert new.command("thaw").returncode == 0
        until(lambda: requests.get(url, timeout=10).ok, new.nodes[0].tail)
