"""A node lets strangers in only with the operator's consent."""

from __future__ import annotations

import asyncio
import pathlib
import tomllib

import pytest
import requests
from temporalio.client import Client

from nodes import Node
from nodes import cluster as make
from starts import Load
from support.certificates import node_files
from support.cluster.upgrades import again
from support.harness import admin_key_setting, free_port, run_everspan
from support.tools import last_release

pytestmark = pytest.mark.everspan

KEY = "an-admin-key-of-the-tests-0123456789"
CONSENT = {"EVERSPAN_AUTH_ALLOW_ANONYMOUS": "true"}


def everywhere(address: str, section: str = "GRPC") -> dict[str, str]:
    """Has a node listen on all addresses of the machine."""
    return {f"EVERSPAN_{section}_ADDRESS": f"0.0.0.0:{address.rsplit(':', 1)[1]}"}


def refusal(node: Node) -> str:
    """The log of a node that does not start."""
    assert node.await_start() == 1, node.tail()
    node.ends()
    return node.tail()


@pytest.fixture
def guarded(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The environment of nodes with authentication. Commands have the admin key."""
    monkeypatch.setenv("TEMPORAL_API_KEY", KEY)
    return admin_key_setting(tmp_path, KEY) | {"EVERSPAN_AUTH_OPEN_METRICS": "true"}


def test_exposed_node_starts_only_with_authentication_or_consent(
    tmp_path: pathlib.Path, guarded: dict[str, str]
) -> None:
    cluster = make(tmp_path, 1)
    [node] = cluster.nodes
    peers = everywhere(cluster.founders[1], "CLUSTER")
    for settings, advice in [
        (everywhere(node.address), "auth.allow_anonymous = true"),
        (guarded | peers, "Set cluster.tls"),
    ]:
        node.environment = settings
        node.spawn()
        assert advice in refusal(node)
    for settings in (CONSENT | peers, guarded):
        node.environment = settings | everywhere(node.address)
        with node:
            assert not any(one["is_open"] for one in cluster.look()["nodes"])


def test_node_without_authentication_serves_only_after_the_command(
    tmp_path: pathlib.Path, guarded: dict[str, str]
) -> None:
    with make(tmp_path, environment=guarded) as cluster:
        written = cluster.command("add-node", "--peer-address", f"127.0.0.1:{free_port()}").stdout
        assert tomllib.loads(written)["auth"]["admin_key_file"] == str(tmp_path / "admin.key")
        assert KEY not in written
        new, third = cluster.new_node(), cluster.nodes[2]
        # It stores the requirement, and later misses its end.
        third.stop()
        third.start()
        third.stop()
        for node in (third, new):
            node.environment = CONSENT
            node.spawn()
            assert "this cluster requires authentication" in refusal(node)
        stranger = {"TEMPORAL_API_KEY": ""}
        words = ("cluster", "allow-anonymous", "--address", cluster.nodes[0].address)
        assert run_everspan(*words, environment=stranger).returncode == 1
        run_everspan(*words, check=True)
        third.start()
        assert requests.get(f"http://{third.http}/api/v1/namespaces", timeout=30).ok


@pytest.mark.parametrize("has_authentication", [False, True])
async def test_exposed_cluster_upgrades_by_the_changelog_without_a_failed_call(
    tmp_path: pathlib.Path, guarded: dict[str, str], has_authentication: bool
) -> None:
    cluster, tls = make(tmp_path), {"EVERSPAN_CLUSTER_TLS": str(node_files(tmp_path / "tls"))}
    before = {
        node.number: everywhere(node.address)
        | everywhere(cluster.founders[node.number], "CLUSTER")
        | (guarded if has_authentication else {})
        for node in cluster.nodes
    }
    for node in cluster.nodes:
        node.release, node.environment = last_release(), before[node.number]
    optional = tls | {"EVERSPAN_CLUSTER_TLS_OPTIONAL": "true"}
    with cluster:
        load = Load([])
        for added in [optional, tls] if has_authentication else [CONSENT]:
            for node in cluster.nodes:
                others = (other.address for other in cluster.others(node))
                load.clients = [await Client.connect(at, api_key=KEY, tls=False) for at in others]
                node.release = None
                async with load.running():
                    await asyncio.to_thread(again, cluster, node, before[node.number] | added)
        await load.finish(load.clients[0])
