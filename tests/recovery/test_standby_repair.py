"""A standby with one replica repairs its damaged rows from the store."""

from __future__ import annotations

import contextlib
import pathlib
import re
import sqlite3
import subprocess
from collections.abc import Callable
from signal import SIGCONT, SIGSTOP

import pytest
import requests
from temporalio.client import Client
from temporalio.worker import Worker

from sites import QUEUE, Collector, Site, Sites, await_listed, begin, listed, newest
from support import harness
from support.polling import until
from support.rpcs import register_namespace
from support.timing import long_case

pytestmark = pytest.mark.everspan

IDS = {f"kept-{number}" for number in range(24)}
HISTORIES = "k > x'0000000168' AND k < x'0000000169'"
PAGE = 8192
FILLS = "the standby is loading shards from their snapshots"
REPAIRED = "all damaged records are repaired"

Damage = Callable[[pathlib.Path], None]


def rows_with(text: str) -> Damage:
    def damage(store: pathlib.Path) -> None:
        assert int(subprocess.check_output([harness.program("damage"), store, text]))

    return damage


def update(store: pathlib.Path, change: str) -> int:
    with contextlib.closing(sqlite3.connect(store / "rows.db")) as db, db:
        return db.execute(f"UPDATE rows SET {change}").rowcount


def overwrite(store: pathlib.Path, values: list[bytes]) -> None:
    """Damages these values, past the lock that a running node holds."""
    for path in store.glob("rows.db*"):
        with contextlib.suppress(FileNotFoundError), path.open("r+b") as file:
            for found in re.finditer(b"|".join(map(re.escape, values)), file.read()):
                file.seek(found.start())
                file.write(b"\xee")


def drop_redundancy(store: pathlib.Path) -> None:
    """With these tables, a single node would not need the store."""
    with contextlib.closing(sqlite3.connect(store / "rows.db")) as db, db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'parity'").fetchall():
            db.executescript("DELETE FROM parity; DELETE FROM spares")


def keys(store: pathlib.Path) -> None:
    assert update(store, f"sums = ~sums WHERE {HISTORIES}")


def all_values(store: pathlib.Path) -> None:
    """Also the records that a shard needs to lead, and the shard that the primary lacks."""
    assert update(store, "sums = (sums | 1) - (sums & 1) WHERE k > x'00000001'")


def page(store: pathlib.Path, hides_rows: bool = False) -> None:
    update(store, "v = v WHERE 0")  # Empties the write-ahead log.
    raw = bytearray((store / "rows.db").read_bytes())
    leaves = [at for at in range(PAGE, len(raw), PAGE) if raw[at] == 10]
    at = max(leaves, key=lambda at: raw[at : at + PAGE].count(b"\0\0\0\2h"))
    if hides_rows:
        raw[at + 4] //= 2
    else:
        raw[at : at + 64] = b"\xee" * 64
    (store / "rows.db").write_bytes(raw)


def cell_count(store: pathlib.Path) -> None:
    page(store, hides_rows=True)


def database(site: Site) -> pathlib.Path:
    assert site.members[0].data_dir
    return site.members[0].data_dir / "store"


def logged(site: Site, message: str) -> int:
    return site.members[0].tail(100_000).count(message)


async def two_sites(sites: Sites, count: int = 0, **settings: str) -> tuple[Site, Site]:
    east = sites.site("east", 2, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 3, count, EVERSPAN_STANDBY_OF=str(sites.store), **settings)
    east.start()
    west.start()
    await register_namespace(await Client.connect(east.address), "copied")
    await begin(east, *IDS)
    await await_listed(west, IDS)
    return east, west


def stop_both(sites: Sites, east: Site, west: Site) -> None:
    east.kill()
    west.await_status(lambda status: status["standbys"][0]["manifest"] == newest(sites.store))
    west.members[0].stop()


async def finish_all(site: Site) -> None:
    assert await listed(site) == IDS
    other = await Client.connect(site.address, namespace="copied")
    assert (await other.count_workflows()).count == 0
    client = await Client.connect(site.address)
    assert (await client.count_workflows()).count == len(IDS)
    async with Worker(client, task_queue=QUEUE, workflows=[Collector]):
        handles = [client.get_workflow_handle(name) for name in IDS]
        for handle in handles:
            await handle.signal(Collector.add, -1)
        for handle in handles:
            assert await handle.result() == []


@pytest.mark.parametrize("count", [0, long_case(1)])
async def test_each_kind_of_damage_is_repaired(sites: Sites, count: int) -> None:
    east, west = await two_sites(sites, count)
    [node] = west.members
    stop_both(sites, east, west)
    for damage in (cell_count, page, keys, rows_with("copied"), all_values):
        drop_redundancy(database(west))
        damage(database(west))
        fills = logged(west, FILLS)
        west.start()
        until(lambda before=fills: logged(west, FILLS) > before, node.tail)
        west.await_following()
        await await_listed(west, IDS)
        node.stop()
        assert logged(west, FILLS) == fills + 1

    rows_with("kept-")(database(west))
    fills = logged(west, FILLS)
    node.spawn()
    until(lambda: logged(west, FILLS) > fills, node.tail, every=0.002)
    west.kill()
    west.start()
    assert not west.does("cluster", "promote", "--old-primary-stopped").get("problem")
    await finish_all(west)


async def test_rows_stay_until_the_store_has_them_again(sites: Sites) -> None:
    east, west = await two_sites(sites)
    stop_both(sites, east, west)
    assert update(database(west), f"v = zeroblob(length(v)) WHERE {HISTORIES}")
    for path in [*sites.store.glob("bases/**/*"), *sites.store.glob("segments/*/*")]:
        if path.is_file():
            path.write_bytes(b"damaged")
    west.start()
    west.await_status(lambda status: "repair from the backup storage fails" in status["detail"])
    assert await listed(west) == IDS
    refusal = west.refuses("cluster", "promote")
    assert "damaged records" in refusal and "Stop the primary first" in refusal

    # The primary copies new bases.
    east.start()
    west.await_following()
    east.await_status(lambda status: status["is_healthy"])
    east.does("cluster", "switch-over")
    west.await_role("primary")
    await finish_all(west)
    late = east.refuses(
        "workflow", "signal", "-w", "any", "--name", "add", "--command-timeout", "1s"
    )
    assert "took longer" in late and "is a standby" in late


@pytest.mark.long
async def test_damage_is_named_without_the_store(sites: Sites) -> None:
    east, west = await two_sites(sites)
    stop_both(sites, east, west)
    keys(database(west))
    sites.store.rename(sites.store.with_name("unmounted"))
    west.start()
    west.await_status(lambda status: "damaged records" in status["detail"])
    refusal = west.refuses("cluster", "promote")
    assert "damaged records" in refusal and "--without-fencing" in refusal


async def test_a_disk_that_keeps_damaging_rows_is_given_up(sites: Sites) -> None:
    # A cluster of one has no parity, which would repair the rows without the store.
    east, west = await two_sites(sites, 1, EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS="100")
    west.members[0].stop()
    with contextlib.closing(sqlite3.connect(database(west) / "rows.db")) as db:
        kept = "SELECT v FROM rows WHERE k < x'00000002' AND instr(v, x'6b6570742d')"
        values = [value for (value,) in db.execute(kept)]
    assert values
    west.start()

    def has_given_up() -> bool:
        status = west.status()
        if status["state"] == "following":
            west.members[0].send(SIGSTOP)
            overwrite(database(west), values)
            west.members[0].send(SIGCONT)
            path = "api/v1/namespaces/default/workflows"
            requests.get(f"http://{west.members[0].http}/{path}", timeout=30)
            # Readers use their cached pages until the next write.
            signal = f"http://{east.members[0].http}/{path}/kept-0/signal/add"
            requests.post(signal, json={"input": [1]}, timeout=30).raise_for_status()
        return "replace the disk" in status["detail"]

    until(has_given_up, west.members[0].tail)
    east.await_status(lambda s: "damaged records" in str(s["standbys"]) and not s["is_healthy"])
    assert "damaged records" in east.refuses("cluster", "switch-over")
    refusal = west.refuses("cluster", "promote")
    assert "seems to be alive" in refusal and "damaged records" in refusal
    east.kill()
    assert "damaged records" in west.does("cluster", "promote", "--accept-loss")["problem"]
    assert logged(west, REPAIRED) == 3
