"""The health report announces trouble that is coming, and stays healthy meanwhile."""

from __future__ import annotations

import json
import pathlib
import shutil

import pytest
import requests

from archives import HOUR, Clock
from nodes import Cluster
from nodes import cluster as make
from support import harness
from support.certificates import Authority, node_files, presented
from support.polling import PATIENCE, becomes, until

pytestmark = pytest.mark.everspan


def warnings(cluster: Cluster) -> set[tuple[str, int]]:
    return {(one["cause"], one["node"]) for one in cluster.look()["health"]["warnings"]}


def await_text(cluster: Cluster, text: str) -> None:
    until(
        lambda: text in cluster.command("status").stdout,
        lambda: cluster.command("status").stdout,
        every=0.3,
    )


def test_a_bad_renewal_is_not_used_and_expiry_is_announced(tmp_path: pathlib.Path) -> None:
    authority, clock = Authority(tmp_path / "ca"), Clock(tmp_path, begins_now=True)
    files = node_files(tmp_path / "tls", authority)

    def install(pair: tuple[pathlib.Path, pathlib.Path]) -> None:
        shutil.copy(pair[0], files / "tls.crt")
        shutil.copy(pair[1], files / "tls.key")

    with make(tmp_path, 1, clock.environment | {"EVERSPAN_CLUSTER_TLS": str(files)}) as cluster:
        port, usual = cluster.founders[1], {("few_replicas", 0)}
        for mistake in (
            Authority(tmp_path / "other").issue("node"),
            authority.issue("node", usage="serverAuth"),
            authority.issue("node", address="127.0.0.2"),
        ):
            before = presented(port)
            install(mistake)
            becomes(lambda: warnings(cluster), usual | {("certificate", 1)})
            assert presented(port) == before and not cluster.causes()
            install(authority.issue("node"))
            becomes(lambda: warnings(cluster), usual)
            assert presented(port) != before

        clock.jump(40 * HOUR)
        await_text(cluster, "ca.crt that expires at")
        await_text(cluster, "tls.crt, which expires at")
        assert not cluster.causes()
        clock.jump(9 * HOUR)
        becomes(cluster.causes, {("certificate", 1)})


def test_zones_settings_and_clocks_are_compared(tmp_path: pathlib.Path) -> None:
    cluster, clock = make(tmp_path), Clock(tmp_path, begins_now=True)
    for node in cluster.nodes:
        node.environment = {"EVERSPAN_CLUSTER_ZONE": f"zone-{node.number}"}
    first, _, odd = cluster.nodes
    with cluster:
        becomes(lambda: warnings(cluster), set())
        clock.jump(4)
        odd.environment = (
            clock.environment
            | harness.admin_key_setting(tmp_path, "k" * 40)
            | {
                "EVERSPAN_AUTH_OPEN_METRICS": "true",
                "EVERSPAN_CLUSTER_ZONE": "zone-1",
                "EVERSPAN_BACKUP_KEEP": "1d",
            }
        )
        odd.restart()
        becomes(
            lambda: warnings(cluster),
            {("zone_majority", 0), ("settings_differ", 3), ("clock_skew", 3)},
        )
        becomes(lambda: cluster.command("status").returncode, 0)
        text = "node 3 differs from other nodes in auth.admin_key_file, backup.keep"
        await_text(cluster, text)
        assert (
            text in requests.get(f"http://{first.http}/ui/default/cluster", timeout=PATIENCE).text
        )
        series = 'everspan_health_warnings{cause="settings_differ",node="3"} 1'
        until(lambda: any(series in node.metrics() for node in cluster.nodes), series)


def test_an_api_key_is_announced_before_it_expires(tmp_path: pathlib.Path) -> None:
    server, clock, key = harness.process(tmp_path), Clock(tmp_path, begins_now=True), "k" * 40
    server.environment |= clock.environment | harness.admin_key_setting(tmp_path, key)

    def run(words: str) -> str:
        done = harness.run_everspan(*words.split(), "--address", server.address, "--api-key", key)
        assert done.returncode == 0, done
        return done.stdout

    with server:
        run("keys create --role read --namespace default --expires-in 100d")
        for days, causes in [(85, []), (2, ["api_key"]), (14, [])]:
            clock.jump(days * 24 * HOUR)
            found = json.loads(run("cluster status --json"))["health"]["warnings"]
            assert [one["cause"] for one in found] == causes
