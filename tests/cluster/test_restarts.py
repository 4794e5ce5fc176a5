"""Restarts by a supervisor that knows only signals and `/readyz`, as Kubernetes does."""

from __future__ import annotations

import asyncio
import pathlib
import signal
from collections.abc import Iterator

import pytest
from temporalio.client import Client

from nodes import Cluster
from nodes import cluster as make
from starts import Load
from support import harness
from support.cluster.log_truncation import FORGETFUL, fill, let_go
from support.cluster.restarts import GIVES_UP, copies, roll, said, stop_together
from support.polling import until
from support.timing import sized

pytestmark = pytest.mark.everspan

WAITS = "not stopping yet"
# Longer than any test waits: a node that ends has decided so.
PATIENT = {"EVERSPAN_CLUSTER_STOP_WAIT_MS_MAX": "600000"}


@pytest.fixture
def patient(tmp_path: pathlib.Path) -> Iterator[Cluster]:
    own = make(tmp_path, environment=FORGETFUL | PATIENT)
    try:
        start(own)
        yield own
    finally:
        own.stop()


def start(cluster: Cluster) -> None:
    """Starts the nodes that do not run, and waits until all are ready."""
    for node in cluster.nodes:
        if not node.running:
            node.spawn()
    for node in cluster.nodes:
        until(node.is_ready, node.tail)


async def test_the_next_node_stops_the_moment_the_last_is_ready(tmp_path: pathlib.Path) -> None:
    """Readiness alone keeps the majority: these nodes do not wait when they stop."""
    cluster = make(tmp_path, environment=FORGETFUL | {"EVERSPAN_CLUSTER_STOP_WAIT_MS_MAX": "0"})
    try:
        await asyncio.to_thread(start, cluster)
        await roll(cluster, [(node, None) for node in reversed(cluster.nodes)][: sized(2, 3)])
    finally:
        cluster.stop()


async def test_a_node_serves_until_the_others_can_do_without_it(patient: Cluster) -> None:
    first, second, third = patient.nodes
    await asyncio.to_thread(third.stop)
    load = Load([await Client.connect(first.address)])
    async with load.running():
        second.send(signal.SIGTERM)
        await asyncio.to_thread(until, lambda: bool(said(second, WAITS)), second.tail)
        (reason, *_) = said(second, WAITS)
        assert reason["shards"] == "meta,1,2,3,4" and "3" in reason["nodes"]
        assert not second.is_ready()
        await fill(second, 400)
        await let_go([first, second])
        third.spawn()
        assert await asyncio.to_thread(second.ends, 60) == 0
        assert copies(third) > 0
    await load.finish(load.clients[0])


def test_of_two_nodes_that_stop_at_once_one_waits(patient: Cluster) -> None:
    both = patient.nodes[:2]
    for node in both:
        node.send(signal.SIGTERM)

    def is_decided() -> bool:
        running = [node for node in both if node.running]
        return len(running) < 2 and all(said(node, WAITS) for node in running)

    until(is_decided, both[0].tail)
    (waiting,) = (node for node in both if node.running)
    patient.await_leaders()
    # A second signal is for those who cannot wait.
    waiting.send(signal.SIGTERM)
    assert waiting.ends() == 143


def test_a_whole_cluster_stops_and_starts(patient: Cluster) -> None:
    """Also without one of its nodes. A node without a majority is not ready."""
    first, second, _ = patient.nodes
    stop_together(patient)
    start(patient)
    stop_together(patient)
    first.spawn()
    until(lambda: bool(said(first, "not ready yet")), first.tail)
    assert not first.is_ready()
    second.spawn()
    for node in (first, second):
        until(node.is_ready, node.tail)
    stop_together(patient)


def test_the_wait_is_bounded(tmp_path: pathlib.Path) -> None:
    """The last node does not wait at all: there is no majority left to keep."""
    cluster = make(tmp_path, environment={"EVERSPAN_CLUSTER_STOP_WAIT_MS_MAX": "4000"})
    first, second, third = cluster.nodes
    first.environment = PATIENT
    try:
        start(cluster)
        third.kill9()
        cluster.await_leaders()
        second.stop(harness.STOP_TIMEOUT)
        (warning,) = said(second, GIVES_UP)
        assert "3" in warning["nodes"]
        first.stop()
    finally:
        cluster.stop()


@pytest.mark.parametrize("count", [1, 2])
def test_a_node_that_can_never_be_spared_does_not_wait(tmp_path: pathlib.Path, count: int) -> None:
    cluster = make(tmp_path, count=1, environment=PATIENT)
    try:
        start(cluster)
        if count == 2:
            cluster.add()
            cluster.await_meta_voters(1, 2)
        cluster.nodes[0].stop()
        start(cluster)
    finally:
        cluster.stop()
