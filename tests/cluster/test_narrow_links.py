"""An emptied node whose copy takes long, because each of its connections is narrow."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib

import pytest

from nodes import cluster as make
from support.certificates import node_files
from support.cluster.admin import recover
from support.cluster.disk_faults import empty
from support.cluster.log_truncation import FORGETFUL, fill, let_go, times
from support.cluster.narrow_links import spawn_narrow
from support.polling import until

pytestmark = [pytest.mark.everspan, pytest.mark.long]


async def test_a_copying_node_reaches_the_leaders_and_is_not_ready(tmp_path: pathlib.Path) -> None:
    with make(tmp_path, environment=FORGETFUL) as cluster, contextlib.ExitStack() as proxies:
        one, two, three = cluster.nodes
        empty(three)
        await fill(one, 2_000)
        await let_go([one, two])
        await spawn_narrow(cluster, proxies)

        def watch() -> None:
            warning = "node 3 is copying"
            until(lambda: warning in cluster.command("status").stdout, three.tail)
            leaders = "4 of 4 have a leader"
            until(lambda: leaders in cluster.command("status", node=three).stdout, three.tail)
            assert all(shard["leader"] for shard in cluster.look(three)["shards"])
            assert times(three, "copied the data") == 0
            until(three.is_ready, three.tail, timeout=180)
            assert times(three, "copied the data") >= 4

        await asyncio.to_thread(watch)


async def test_after_a_recovery_a_node_is_ready_with_its_rows(tmp_path: pathlib.Path) -> None:
    """It does not wait for the other lost node."""
    with make(tmp_path, environment=FORGETFUL) as cluster, contextlib.ExitStack() as proxies:
        one, two, three = cluster.nodes
        empty(three)
        await fill(one, 600)
        await let_go([one, two])
        empty(two)
        one.kill9()
        assert recover(one, "--left", "1", "--accept-loss").returncode == 0
        one.spawn()
        await spawn_narrow(cluster, proxies)
        await asyncio.to_thread(until, three.is_ready, three.tail, timeout=180)
        assert times(three, "copied the data") >= 4


async def test_a_copy_with_tls_needs_no_16_kb_in_two_seconds(tmp_path: pathlib.Path) -> None:
    tls = {"EVERSPAN_CLUSTER_TLS": str(node_files(tmp_path / "tls"))}
    with make(tmp_path, environment=FORGETFUL | tls) as cluster, contextlib.ExitStack() as proxies:
        one, two, three = cluster.nodes
        await fill(one, 16)
        await let_go([one, two])
        empty(three)
        await spawn_narrow(cluster, proxies, 4_000, **tls)
        await asyncio.to_thread(until, three.is_ready, three.tail, timeout=120)
        assert times(three, "copied the data") > 0
