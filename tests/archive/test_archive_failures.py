"""Archives through failovers, splits, restores and the faults of a bucket, and their roles."""

from __future__ import annotations

import json
import os
import pathlib
import re
import subprocess

import pytest
from guarded import ADMIN_KEY

import nodes
from archives import (
    NO_GRACE,
    Clock,
    Namespace,
    histories_of,
    objects_in,
    run_ids_in,
    series,
    settings,
)
from sites import Sites
from support import harness, stores
from support.polling import becomes

pytestmark = [pytest.mark.everspan, pytest.mark.overlap]


def test_pending_rows_survive_a_split_and_a_failover(tmp_path: pathlib.Path) -> None:
    """The store is away meanwhile, so all of them have to move."""
    clock, store = Clock(tmp_path), tmp_path / "store"
    cluster = nodes.cluster(tmp_path, environment=clock.environment | settings(store) | NO_GRACE)
    with cluster:
        shop = Namespace([node.address for node in cluster.nodes]).register()
        erased, runs = shop.closed(16), shop.closed(8)
        shop.await_archived(24)
        away = store.rename(tmp_path / "away")
        runs += shop.closed(24)
        histories = [shop.history(run) for run in runs]
        for run in erased:
            shop.call("DeleteWorkflowExecution", workflow_execution=run)
        done = cluster.command("split", "--shard", "1")
        assert done.returncode == 0, done.stderr
        status = shop.status()
        assert (status["pending_runs"], status["pending_erasures"]) == (24, 16)
        clock.jump()
        becomes(shop.live, 24)

        [writer] = (n for n in cluster.nodes if n.metric("everspan_archive_failures_total"))
        away.rename(store)
        writer.kill9()
        shop.await_archived(len(runs))
        becomes(shop.live, 0)
        assert [shop.history(run) for run in runs] == histories
        wanted = sorted(run.run_id for run in runs)
        assert shop.archived() == wanted
        becomes(lambda: run_ids_in(objects_in(store)), wanted)


def test_each_node_reads_and_a_deletion_survives_a_failover(tmp_path: pathlib.Path) -> None:
    """The writer runs the job too. It dies while the job is in the archive."""
    clock, store = Clock(tmp_path), tmp_path / "store"
    with nodes.cluster(tmp_path, environment=clock.environment | settings(store)) as cluster:
        shop = Namespace([node.address for node in cluster.nodes]).register()
        [kept] = shop.closed(1)
        history = shop.history(kept)
        for number in range(12):
            shop.close(shop.start(f"ann-{number}"))
        shop.await_archived(13)
        clock.jump()
        becomes(shop.live, 0)
        before = shop.archived()
        for node in cluster.nodes:
            through = Namespace([node.address], shop.name)
            assert through.history(kept) == history and len(through.archived()) == 13
            assert series(node, 'everspan_archive_reads_total{kind="history",outcome="ok"}') >= 1
            assert series(node, 'everspan_archive_read_seconds_count{kind="scan"}') >= 1

        for number in range(13):
            shop.close(shop.start(f"bob-{number}"))
        shop.await_archived(26)
        job = shop.delete_all("WorkflowId STARTS_WITH 'bob'", per_second=6)
        done = 'everspan_batch_executions_total{outcome="done"}'
        becomes(lambda: any(series(node, done) >= 3 for node in cluster.nodes), True)
        max(cluster.nodes, key=lambda node: series(node, done)).kill9()
        becomes(lambda: shop.progress(job), (True, 13, 13, 0))
        shop.await_archived(13)
        assert shop.archived() == before


def test_each_node_erases(tmp_path: pathlib.Path) -> None:
    """When the command ends, the bytes are gone. Other runs come back through a new writer."""
    store = tmp_path / "store"
    with nodes.cluster(tmp_path, environment=settings(store)) as cluster:
        shop = Namespace([node.address for node in cluster.nodes]).register()
        kept, *runs = shop.closed(4)
        shop.await_archived(4)
        becomes(
            lambda: b'"version":2' in max(objects_in(store / shop.id / "roots").items())[1], True
        )
        shop.call("DeleteWorkflowExecution", workflow_execution=kept)
        for node, run in zip(cluster.nodes, runs, strict=True):
            flags = ["--address", node.address, "-n", shop.name, "-w", run.workflow_id, "-y"]
            subprocess.run(
                [harness.binary(), "workflow", "erase", *flags], check=True, timeout=nodes.PATIENCE
            )
            assert run.run_id not in run_ids_in(objects_in(store))
        max(cluster.nodes, key=lambda node: series(node, "everspan_archive_runs_total")).kill9()
        runs = [kept, *shop.closed(1)]
        shop.await_archived(1)
        assert shop.command("undelete", "-y").returncode == 0
        assert shop.archived() == sorted(run.run_id for run in runs)


def test_a_promoted_standby_continues_the_archive(tmp_path: pathlib.Path) -> None:
    """It gets a pending run and a pending erasure from its primary."""
    sites, store = Sites(tmp_path), tmp_path / "archive"
    east = sites.site("east", 2, EVERSPAN_BACKUP_TO=str(sites.store), **settings(store))
    west = sites.site(
        "west", 1, EVERSPAN_STANDBY_OF=str(sites.store), **settings(store), **NO_GRACE
    )
    try:
        east.start()
        west.start()
        shop = Namespace([east.address]).register()
        erased, *runs = shop.closed(3)
        shop.await_archived(3)
        away = store.rename(tmp_path / "away")
        shop.call("DeleteWorkflowExecution", workflow_execution=erased)
        runs += shop.closed(2)
        shop = Namespace([west.address], shop.name)
        becomes(lambda: shop.refusal("CountWorkflowExecutions"), None)

        def closed() -> set[str]:
            listed = shop.call("ListWorkflowExecutions", query="ExecutionStatus = 'Terminated'")
            return {info.execution.run_id for info in listed.executions}

        becomes(closed, {run.run_id for run in runs})
        east.kill()
        away.rename(store)
        west.does("cluster", "promote", "--accept-loss")
        runs += shop.closed(1)
        shop.await_archived(5)
        wanted = sorted(run.run_id for run in runs)
        assert shop.archived() == wanted
        becomes(lambda: run_ids_in(objects_in(store)), wanted)
    finally:
        sites.end()


def test_a_history_of_50_mb(tmp_path: pathlib.Path, store_proxy: stores.StoreProxy) -> None:
    """It is far larger than a batch and than the cache. The budget counts both."""
    bucket, node = store_proxy.bucket, harness.process(tmp_path, tmp_path / "data")
    clock, pool = Clock(tmp_path, begins_now=True), 'everspan_memory_bytes{pool="archive"}'
    node.environment = bucket.environment | clock.environment | settings(bucket.url)
    node.environment["EVERSPAN_NODE_MEMORY_BYTES"] = str(1 << 30)
    node.start()
    try:
        shop = Namespace([node.address]).register()
        run = shop.start()
        for _ in range(50):
            signal = {"signal_name": "more", "input": {"payloads": [{"data": os.urandom(10**6)}]}}
            shop.call("SignalWorkflowExecution", workflow_execution=run, **signal)
        store_proxy.hang(only="PUT .*/histories/")
        history = shop.history(shop.close(run))
        becomes(lambda: series(node, pool) > 100e6, True)
        store_proxy.heal()
        shop.await_archived(1)
        becomes(lambda: series(node, pool), 0)
        clock.jump()
        becomes(shop.live, 0)
        # The store refuses signatures from another time.
        clock.jump(-clock.ahead)
        assert shop.history(run) == history
        assert 10**6 < series(node, pool) <= (1 << 30) / 32
    finally:
        store_proxy.heal()
        node.kill9()


def test_a_bucket_that_loses_replies(
    tmp_path: pathlib.Path, store_proxy: stores.StoreProxy
) -> None:
    """A node dies after its root is written and before it learns so. No run is there twice."""
    bucket, node = store_proxy.bucket, harness.process(tmp_path, tmp_path / "data")
    node.environment = bucket.environment | settings(bucket.url) | NO_GRACE
    with node.killed_afterwards():
        shop = Namespace([node.address]).register(f"{bucket.url}/teams/shop")
        runs = [shop.echo()]
        shop.await_archived(1)
        for only in ["PUT .*/roots/", "PUT .*/index/"]:
            faults = store_proxy.faults
            store_proxy.lose_replies(only=only)
            runs += shop.closed(3)
            becomes(lambda before=faults: store_proxy.faults > before + 1, True)
            node.kill9()
            store_proxy.heal()
            node.start()
            shop.await_archived(len(runs))
        shop.call("DeleteWorkflowExecution", workflow_execution=runs.pop(2))
        shop.await_archived(len(runs))
        wanted = sorted(run.run_id for run in runs)
        assert shop.archived() == wanted
        becomes(lambda: run_ids_in(histories_of(bucket)), wanted)


def test_a_restored_copy_leaves_the_archive_alone(tmp_path: pathlib.Path) -> None:
    """Until it takes over. Then the original stops."""
    store, backup = tmp_path / "store", str(tmp_path / "backup")
    servers = []
    for name in ("original", "copy"):
        (tmp_path / name).mkdir()
        servers.append(harness.process(tmp_path / name, tmp_path / name / "data"))
        servers[-1].environment = settings(store)

    def cluster(server: harness.Process, *arguments: str) -> None:
        command = [harness.binary(), "cluster", "--address", server.address, *arguments]
        subprocess.run(command, check=True, capture_output=True, timeout=nodes.PATIENCE)

    try:
        for server in servers:
            server.start()
        original = Namespace([servers[0].address]).register()
        first, second = original.closed(2)
        original.await_archived(2)
        cluster(servers[0], "backup", "--to", backup)
        cluster(servers[1], "restore", "--from", backup)
        cluster(servers[1], "thaw")
        copy, before = Namespace([servers[1].address], original.name), objects_in(store)
        copy.call("DeleteWorkflowExecution", workflow_execution=first)
        [third] = copy.closed(1)
        becomes(lambda: "another cluster" in copy.status()["problem"], True)
        assert objects_in(store) == before

        assert "seems to be alive" in copy.command("take-over").stderr
        cluster(servers[1], "promote", "--accept-loss")
        copy.await_archived(2)
        original.closed(1)
        becomes(lambda: "another cluster" in original.status()["problem"], True)
        assert copy.archived() == sorted([second.run_id, third.run_id])
    finally:
        for server in servers:
            if server.running:
                server.kill9()


def test_a_take_over_has_its_result_before_the_next_interval(tmp_path: pathlib.Path) -> None:
    """So has a new archive. Each take-over gets the result of its own try."""
    node, store = harness.process(tmp_path), tmp_path / "store"
    node.environment = settings(store, interval_ms=3_600_000)
    with node:
        for _ in range(2):
            shop = Namespace([node.address]).register()
            becomes(lambda: shop.status()["contents"] is not None, True)
        away = store.rename(tmp_path / "away")
        # The guard can read the store, and the writer cannot write there.
        store.mkdir()
        (store / shop.id).touch()
        for _ in range(2):
            refused = shop.command("take-over")
            assert (refused.returncode, "take-over failed" in refused.stderr) == (1, True), refused
        store.rename(tmp_path / "broken")
        away.rename(store)
        done = shop.command("take-over", "--json")
        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout)["problem"] == ""


def test_commands_need_roles(tmp_path: pathlib.Path) -> None:
    """A shorter retention deletes years, so it needs the namespace's administrator."""
    (tmp_path / "admin.key").write_text(ADMIN_KEY)
    node = harness.process(tmp_path, arguments=["--namespace", "other"])
    node.environment = settings(tmp_path / "store")
    node.environment["EVERSPAN_AUTH_ADMIN_KEY_FILE"] = str(tmp_path / "admin.key")

    def run(key: str, *words: str) -> subprocess.CompletedProcess[str]:
        flags = ["--address", node.address, "--tls=false", "--api-key", key, "--json"]
        return harness.run_everspan(*words, *flags)

    def passed(role: str, namespace: str) -> list[bool]:
        made = run(ADMIN_KEY, "keys", "create", "--role", role, "--namespace", namespace)
        key = json.loads(made.stdout)["key"]
        commands = [["status"], ["retention", "7d"], ["take-over"], ["abandon", "it"], ["undelete"]]
        done = [run(key, "archive", *words) for words in commands]
        done.append(run(key, "workflow", "erase", "-q", "WorkflowId = 'it'", "-y"))
        return [
            d.returncode == 0
            or re.search("has (no|an) archive(?!. Restoring an)", d.stderr) is not None
            for d in done
        ]

    with node:
        assert passed("write", "default") == [True] + [False] * 5
        assert passed("admin", "default") == [True, True, False, False, False, True]
        assert passed("admin", "other") == [False] * 6
