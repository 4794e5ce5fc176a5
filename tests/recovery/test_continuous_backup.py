"""The continuous backup goes on by itself, and says so when it cannot."""

from __future__ import annotations

import asyncio
import json
import os
import pathlib
import time
from datetime import datetime, timezone

import pytest
from continuous import (
    INTERVAL,
    Chain,
    await_shipped,
    await_status,
    metric,
    restored_links,
    settings,
    single,
    status,
)

from archives import Clock
from nodes import cluster as make
from support import stores
from support.harness import run_everspan
from support.polling import eventually, until

pytestmark = [pytest.mark.everspan, pytest.mark.overlap]


def objects(store: pathlib.Path, folder: str = "") -> list[pathlib.Path]:
    """The objects in a directory, in order. A heartbeat may be on its way."""
    paths = (store / folder).rglob("*")
    return sorted(path for path in paths if path.is_file() and ".staging" not in path.parts)


def test_a_clock_ahead_of_the_stores_removes_no_write_in_progress(tmp_path: pathlib.Path) -> None:
    staging, clock = tmp_path / "store" / ".staging", Clock(tmp_path, begins_now=True)
    staging.mkdir(parents=True)
    (staging / "in-progress").touch()
    (staging / "leftover").touch()
    os.utime(staging / "leftover", (0, 0))
    clock.jump()
    with single(tmp_path / "node", settings(staging.parent) | clock.environment) as node:
        until(lambda: objects(staging.parent) and not (staging / "leftover").exists(), node.tail)
    assert (staging / "in-progress").exists()


async def test_a_single_node_ships_rests_and_writes_when_it_stops(tmp_path: pathlib.Path) -> None:
    store, chain = tmp_path / "store", Chain()
    with single(tmp_path / "node", {}) as node:
        await chain.extend(node, 10)
        assert (status(node)["state"], status(node)["is_healthy"]) == ("off", True)
        refused = run_everspan("backup", "take-over", "--address", node.address)
        assert refused.returncode == 1 and "backup.to" in refused.stderr
        node.environment = settings(store)
        node.restart()
        await chain.extend(node, 10)
        await await_shipped(node)
        seen = await await_status(node, "working", lambda s: s["can_fence"] and s["oldest_moment"])
        assert (seen["role"], seen["is_encrypted"]) == ("primary", False)
        text = run_everspan("backup", "status", "--address", node.address).stdout
        assert all(word in text for word in ("working", str(store), "newest restore point")), text

        # Idle rounds add no object and hold nothing, and yet the backup stays fresh.
        before = objects(store), metric(node, "hold_seconds_count")
        idle_since = time.time()
        for _ in range(4):
            await await_shipped(node)
        assert (objects(store), metric(node, "hold_seconds_count")) == before
        assert metric(node, "age_seconds") < time.time() - idle_since

        # After a crash it goes on without new bases. Only the stop writes the last links.
        bases = objects(store, "bases")
        await chain.extend(node, 5)
        node.environment = settings(store, interval_ms=60_000)
        node.restart()
        await await_status(node, "working", lambda s: s["manifest"] > seen["manifest"])
        await chain.extend(node, 5)
        node.stop()
        assert objects(store, "bases") == bases
    assert await restored_links(tmp_path, store) == 30


async def test_a_filling_log_brings_the_next_cut_forward(tmp_path: pathlib.Path) -> None:
    store, chain = tmp_path / "store", Chain(payload_bytes=200_000)
    environment = settings(store, interval_ms=600_000, log_bytes_max=64 << 20)
    with single(tmp_path / "node", environment) as node:
        first = await await_status(node, "working")
        await chain.extend(node, 60)
        await await_status(node, "working", lambda s: s["manifest"] > first["manifest"])
        assert metric(node, "gaps_total") == 0
        assert await restored_links(tmp_path, store) > 0


async def test_three_nodes_go_on_through_splits_merges_and_kills(tmp_path: pathlib.Path) -> None:
    store, chain = tmp_path / "store", Chain()
    cluster = make(tmp_path, environment=settings(store))
    try:
        await asyncio.to_thread(cluster.start)
        first = await await_shipped(cluster.nodes[0])
        leader = cluster.nodes[first["coordinator"] - 1]
        stays, other = cluster.others(leader)
        # Moments, each with the number of links that it must have.
        moments: list[tuple[int, int]] = []

        async def record_moment() -> None:
            links = chain.acknowledged
            moments.append(((await await_shipped(stays))["manifest"], links))

        def asleep() -> float:
            return sum(node.metric("everspan_replicas_asleep") for node in cluster.nodes)

        async def ships_while_asleep() -> bool:
            until(lambda: asleep() >= 3 * cluster.shards, lambda: f"{asleep()} replicas sleep")
            await await_shipped(stays)
            return asleep() >= 3 * cluster.shards

        # A cut wakes no replica, but a read or a late message between nodes may.
        await eventually(ships_while_asleep, "a cut leaves all replicas asleep")
        async with chain.growing(stays):
            for command in ("split", "merge"):
                links, before = chain.acknowledged, (await await_shipped(stays))["manifest"]
                done = await asyncio.to_thread(cluster.command, command, node=stays)
                assert done.returncode == 0, done.stderr
                after = (await await_shipped(stays))["manifest"]
                moments.append(((before + after) // 2, links))
            assert metric(leader, "gaps_total") == 0

            # The next coordinator, and a restarted node, know how old the backup is.
            away = store.rename(tmp_path / "away")
            store.touch()
            await await_status(stays, "behind")
            broken_at = time.monotonic()
            leader.kill9()
            await await_status(stays, "behind", lambda s: s["coordinator"] != leader.number)
            await asyncio.to_thread(leader.start)
            await await_status(leader, "behind")
            for node in cluster.nodes:
                broken_for = time.monotonic() - broken_at
                assert metric(node, "age_seconds") > broken_for
            store.unlink()
            away.rename(store)
            await record_moment()
            other.kill9()
            await record_moment()
            await asyncio.to_thread(other.start)
        await record_moment()
        assert status(stays)["epoch"] == 1
        for node in cluster.nodes:
            await await_status(node, "working")
    finally:
        cluster.stop()
    for number, links in moments:
        assert await restored_links(tmp_path, store, number) >= links
    assert moments[-1][1] == chain.acknowledged


async def test_a_broken_store_stops_nothing_and_the_backup_catches_up(
    tmp_path: pathlib.Path, store_proxy: stores.StoreProxy
) -> None:
    bucket, chain = store_proxy.bucket, Chain()
    environment = {**bucket.environment, **settings(bucket.url, log_bytes_max=256 << 10)}

    def bases() -> set[str]:
        return {name for name in bucket.names() if name.startswith("bases/")}

    store_proxy.hang()
    with single(tmp_path / "node", environment) as node:
        await chain.extend(node, 5)
        assert status(node)["state"] == "starting" and not status(node)["is_healthy"]
        assert metric(node, "age_seconds") > 0
        store_proxy.heal()
        await await_shipped(node)
        first_bases = bases()

        # The logs bridge these faults.
        store_proxy.lose_replies(only="PUT .*/manifests/", times=3)
        await chain.extend(node, 5)
        await await_shipped(node)
        store_proxy.fail(507, "InsufficientStorage", only="PUT")
        await chain.extend(node, 5)
        behind = await await_status(node, "behind")
        assert behind["last_error"] and metric(node, "failures_total") > 0
        store_proxy.hang()
        await chain.extend(node, 5)
        store_proxy.heal()
        bridged = await await_shipped(node)
        assert (bases(), metric(node, "gaps_total")) == (first_bases, 0)

        # They cannot bridge this one.
        store_proxy.hang()
        chain.payload_bytes = 64 << 10
        await chain.extend(node, 40)
        node.stop()
        assert "the last changes before shutdown were not backed up" in node.tail()
        # The stop's own limit ended the wait, and not a timeout of the upload.
        assert "the backup storage did not respond in time" in node.tail()
        node.start()
        await chain.extend(node, 20)
        store_proxy.heal()
        await await_shipped(node)
        assert metric(node, "gaps_total") > 0 and bases() > first_bases
    restore = {"url": bucket.url, "environment": bucket.environment}
    assert await restored_links(tmp_path, at=bridged["manifest"], **restore) == 20
    assert await restored_links(tmp_path, **restore) == 80


async def test_expiry_keeps_the_store_small_and_its_oldest_moment_whole(
    tmp_path: pathlib.Path,
) -> None:
    store, chain = tmp_path / "store", Chain()
    orphan = store / "segments" / f"{0:012}" / f"{1:012}-{'a' * 32}"
    foreign = store / "segments" / "notes.txt"
    with single(tmp_path / "node", settings(store, keep="2s")) as node:
        await chain.extend(node, 20)
        await await_shipped(node)
        orphan.parent.mkdir(parents=True, exist_ok=True)
        early = [*objects(store, "manifests"), *objects(store, "segments"), orphan]
        early += objects(store, "bases")
        orphan.write_text("of a failed round")
        foreign.write_text("not of the backup")
        async with chain.growing(node):

            def left() -> list[pathlib.Path]:
                return [path for path in early if path.exists()]

            await asyncio.to_thread(until, lambda: not left(), lambda: str(left()))
        await await_shipped(node)
        assert metric(node, "losses_total") == 0 and foreign.exists()
        node.stop()
    listed = run_everspan("backup", "list", "--from", store, "--json")
    assert listed.returncode == 0, listed.stderr
    oldest = json.loads(listed.stdout)["ranges"][0]["first"]
    assert 20 <= await restored_links(tmp_path, store, oldest) <= chain.acknowledged
    assert await restored_links(tmp_path, store) == chain.acknowledged


async def test_lost_objects_are_noticed_and_replaced(tmp_path: pathlib.Path) -> None:
    store, chain = tmp_path / "store", Chain()
    losses = {
        "newest manifest": lambda: objects(store, "manifests")[-1].unlink(),
        "damaged manifest": lambda: objects(store, "manifests")[-1].write_text("damaged"),
        "segment": lambda: objects(store, "segments")[-1].unlink(),
        "base": lambda: objects(store, "bases")[-1].unlink(),
        "meta": lambda: objects(store, "meta")[-1].unlink(),
        "all": lambda: (store.rename(tmp_path / "lost"), store.mkdir()),
    }
    with single(tmp_path / "node", settings(store)) as node:
        for name, lose in losses.items():
            await await_shipped(node)
            await chain.extend(node, 8)
            await await_shipped(node)
            count = metric(node, "losses_total")
            lose()
            if name == "all":
                await await_status(node, "behind", lambda s: "mounted" in s["detail"])
                promote = ("cluster", "promote", "--address", node.address)
                assert run_everspan(*promote).returncode == 1 and objects(store, "manifests") == []
                assert run_everspan(*promote, "--accept-loss").returncode == 0
            until(lambda n=count: metric(node, "losses_total") > n, lambda n=name: n)
            await await_shipped(node)
            assert await restored_links(tmp_path, store) == chain.acknowledged, name


async def test_a_second_cluster_is_blocked_until_it_takes_over(tmp_path: pathlib.Path) -> None:
    store, old, new = tmp_path / "store", Chain(), Chain()
    with single(tmp_path / "first", settings(store)) as first:
        await old.extend(first, 7)
        await await_shipped(first)
        last = await await_status(first, "working", lambda s: s["can_fence"] and s["oldest_moment"])
        refused = run_everspan("backup", "take-over", "--address", first.address)
        assert refused.returncode == 1 and "not blocked" in refused.stderr
        before = objects(store)
        with single(tmp_path / "second", {}) as second:
            await new.extend(second, 2)
            second.environment = settings(store)
            second.restart()
            blocked = await await_status(second, "blocked")
            assert first.address.split(":")[1] in blocked["detail"] and not blocked["is_healthy"]
            assert metric(second, "blocked") == 1
            assert metric(second, "objects_total") == 0 and objects(store) == before

            # A mistyped URL stops no cluster with work of its own.
            refused = run_everspan("backup", "take-over", "--address", second.address)
            assert refused.returncode == 1 and "seems to be alive" in refused.stderr
            await new.extend(second, 1)
            done = run_everspan("cluster", "promote", "--accept-loss", "--address", second.address)
            assert done.returncode == 0, done.stderr
            assert (await await_shipped(second))["epoch"] == 2
            fenced = await await_status(first, "paused")
            assert (fenced["role"], fenced["is_healthy"]) == ("fenced", False)
    assert await restored_links(tmp_path, store) == 3
    assert await restored_links(tmp_path, store, last["manifest"]) == 7


async def test_nodes_with_directories_of_their_own_make_no_moment(tmp_path: pathlib.Path) -> None:
    cluster = make(tmp_path)
    for node in cluster.nodes:
        node.environment = settings(tmp_path / f"store-{node.number}")
    try:
        await asyncio.to_thread(cluster.start)
        async with Chain().growing(cluster.nodes[0]):
            seen = await await_status(cluster.nodes[0], "behind")
            assert "all nodes need the same storage" in seen["detail"]
            # The status can come within the first interval. A restore point would reset the age.
            await eventually(
                lambda: min(metric(node, "age_seconds") for node in cluster.nodes) > 5 * INTERVAL,
                "the age of the backup does not grow",
            )
    finally:
        cluster.stop()


@pytest.mark.parametrize("target", ["store", "other-store"])
async def test_a_restored_cluster_has_a_backup_again(tmp_path: pathlib.Path, target: str) -> None:
    store, chain = tmp_path / "store", Chain()
    with single(tmp_path / "lost", settings(store)) as lost:
        await chain.extend(lost, 12)
        await await_shipped(lost)
    environment = {**settings(tmp_path / target), "EVERSPAN_SHARDS_COUNT": "3"}
    with single(tmp_path / "new", environment) as new:
        await await_status(new, "blocked" if target == "store" else "working")
        done = run_everspan("cluster", "--address", new.address, "restore", "--from", store)
        assert done.returncode == 0, done.stderr
        done = run_everspan("cluster", "promote", "--old-primary-stopped", "--address", new.address)
        assert done.returncode == 0, done.stderr
        await chain.extend(new, 6)
        await await_shipped(new)
    assert await restored_links(tmp_path, tmp_path / target) == 18


async def test_damage_inside_a_base_is_noticed(tmp_path: pathlib.Path) -> None:
    store, chain = tmp_path / "store", Chain()
    with single(tmp_path / "node", {"EVERSPAN_SHARDS_COUNT": "2"}) as node:
        await chain.extend(node, 8)
        node.environment |= settings(store)
        node.restart()
        await await_shipped(node)
        node.stop()
        objects(store, "bases")[-1].write_text("damaged")
        node.start()
        until(lambda: metric(node, "losses_total") > 0, node.tail)
        await await_shipped(node)
    assert await restored_links(tmp_path, store) == 8


async def test_a_cluster_writes_a_last_moment_when_it_stops(tmp_path: pathlib.Path) -> None:
    store, chain = tmp_path / "store", Chain()
    environment = settings(store, interval_ms=600_000)
    cluster = make(tmp_path, environment=environment | {"EVERSPAN_CLUSTER_STOP_WAIT_MS_MAX": "0"})
    try:
        await asyncio.to_thread(cluster.start)
        await await_status(cluster.nodes[0], "working")
        await chain.extend(cluster.nodes[0], 6)
        await asyncio.gather(*(asyncio.to_thread(node.stop) for node in cluster.nodes))
    finally:
        cluster.stop()
    assert await restored_links(tmp_path, store) == 6


async def test_a_backup_whose_time_is_in_the_future_recovers(tmp_path: pathlib.Path) -> None:
    store, clock, chain = tmp_path / "store", Clock(tmp_path, begins_now=True), Chain()
    with single(tmp_path / "node", settings(store) | clock.environment) as node:

        async def ship(count: int) -> str:
            """Makes restore points, and returns a time after them."""
            for _ in range(count):
                await chain.extend(node, 1)
                await await_shipped(node)
            return datetime.now(timezone.utc).isoformat()

        before = await ship(1)
        clock.jump(8 * 3_600)
        await ship(12)
        node.stop()
        clock.jump(-clock.ahead)
        node.start()
        after = await ship(1)
        await ship(3)
        assert len(objects(store, "clock-resets")) == 1
        assert await restored_links(tmp_path, store, before) == 1
        assert await restored_links(tmp_path, store, after) == 14
        store.rename(tmp_path / "away")
        store.touch()
        await chain.extend(node, 1)
        await asyncio.to_thread(until, lambda: metric(node, "age_seconds") > 2, node.tail)
