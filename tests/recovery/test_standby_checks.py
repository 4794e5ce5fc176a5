"""A standby checks the rows of all its nodes before it takes over."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import random
import shutil
import signal
import sqlite3
import subprocess
import tempfile
from collections.abc import Callable, Iterator

import pytest
from temporalio.client import Client

from sites import QUEUE, Collector, Site, Sites, await_listed, begin, listed
from support import harness
from support.cluster.failing_syncs import preloaded
from support.conversations import cli
from support.polling import until
from support.timing import long_case
from support.tools import last_release

pytestmark = pytest.mark.everspan

IDS = {f"kept-{number}" for number in range(120)}
PAGE = 8192
LEAF = 10

# From a row's offset in the file, its key and its value: where to write, and what.
Damage = Callable[[int, bytes, bytes], tuple[int, bytes]]


def value(at: int, k: bytes, v: bytes) -> tuple[int, bytes]:
    return at + len(k) + len(v) // 2, b"damaged"


def key(at: int, k: bytes, _: bytes) -> tuple[int, bytes]:
    return at + len(k) - 1, bytes([k[-1] ^ 64])


def page(at: int, *_: bytes) -> tuple[int, bytes]:
    return at - at % PAGE, bytes(PAGE)


def database(node: harness.Process) -> pathlib.Path:
    assert node.data_dir
    return node.data_dir / "store" / "rows.db"


def stored_histories(node: harness.Process) -> tuple[list[tuple[bytes, bytes]], bytes]:
    """The rows of histories, and all pages. They come from a copy, since a node locks its files."""
    file = database(node)
    with tempfile.TemporaryDirectory() as directory:
        if node.running:
            node.send(signal.SIGSTOP)
            shutil.copytree(file.parent, directory, dirs_exist_ok=True)
            node.send(signal.SIGCONT)
            file = pathlib.Path(directory, file.name)
        with contextlib.closing(sqlite3.connect(file)) as db:
            rows = db.execute(
                "SELECT k, v FROM rows WHERE k > x'00000001' AND substr(k, 5, 1) = x'68' ORDER BY k"
            ).fetchall()
        return rows, file.read_bytes()


def await_stored(site: Site) -> None:
    until(lambda: all(len(stored_histories(node)[0]) >= len(IDS) for node in site.members))


def spoil(node: harness.Process, damage: Damage) -> None:
    """Changes a history as a disk would: unknown to SQLite."""
    rows, raw = stored_histories(node)
    at, k, v = next(
        (at, k, v)
        for k, v in rows[len(rows) // 2 :]
        if raw.count(k) == 1 and raw[(at := raw.find(k)) // PAGE * PAGE] == LEAF
    )
    at, changed = damage(at, k, v)
    sound = raw[at // PAGE * PAGE :][:PAGE]
    # The page may still be in the write-ahead log.
    for path in database(node).parent.glob("rows.db*"):
        with path.open("r+b") as file:
            if (start := file.read().rfind(sound)) >= 0:
                file.seek(start + at % PAGE)
                file.write(changed)


async def histories(site: Site) -> list[str]:
    client = await Client.connect(site.address)
    reads = (client.get_workflow_handle(name).fetch_history() for name in sorted(IDS))
    return [history.to_json() for history in await asyncio.gather(*reads)]


async def filled_sites(sites: Sites, count: int = 0) -> tuple[Site, Site]:
    settings = {"EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "100"}
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=str(sites.store), **settings)
    west = sites.site("west", 1, count, EVERSPAN_STANDBY_OF=str(sites.store), **settings)
    east.start()
    west.start()
    client = await Client.connect(east.address)
    memo = {"padding": random.Random(0).randbytes(400)}
    await asyncio.gather(
        *(client.start_workflow(Collector.run, id=i, task_queue=QUEUE, memo=memo) for i in IDS)
    )
    await await_listed(west, IDS)
    await_stored(west)
    east.await_status(lambda status: any(x["manifest"] for x in status["standbys"]))
    return east, west


def leader_first(site: Site) -> list[harness.Process]:
    leader = site.members[until(lambda: site.does("cluster", "status")["meta_leader"]) - 1]
    return sorted(site.members, key=lambda node: node is not leader)


@contextlib.contextmanager
def waiting_switch_over(
    primary: Site, what: str = "is checking its records"
) -> Iterator[subprocess.Popen[str]]:
    """A command that has said what it waits for."""
    words = [str(harness.binary()), "cluster", "switch-over", "--address", primary.address]
    with subprocess.Popen([*words, "--timeout", "60"], stdout=subprocess.PIPE, text=True) as run:
        try:
            assert run.stdout and any(what in line for line in run.stdout)
            yield run
        finally:
            run.kill()


async def test_damage_since_the_start_is_repaired_before_each_take_over(sites: Sites) -> None:
    """The single node has a parity for that. The cluster of one needs the store."""
    primary, standby = await filled_sites(sites, count=1)
    whole = await histories(primary)
    for damage in (value, key, page):
        await_stored(standby)
        assert await histories(standby) == whole  # Also fills its caches.
        spoil(standby.members[0], damage)
        assert primary.does("cluster", "switch-over")["checked_rows"]
        standby.await_role("primary")
        assert await histories(standby) == whole and await listed(standby) == IDS
        primary, standby = standby, primary
        standby.await_following()

    primary.kill()
    await_stored(standby)
    spoil(standby.members[0], value)
    assert not standby.does("cluster", "promote", "--old-primary-stopped")["problem"]
    assert await histories(standby) == whole
    logs = [site.members[0].log.read_text() for site in (primary, standby)]
    assert logs[0].count("all damaged records are repaired") == 2
    assert logs[1].count("was rebuilt, and has all its records") == 2


@pytest.mark.parametrize("damage", [page, long_case(value), long_case(key)])
async def test_the_check_of_each_node_counts(sites: Sites, damage: Damage) -> None:
    east, west = await filled_sites(sites, count=3)
    whole = await histories(east)
    followers = leader_first(west)[1:]
    for node in followers:
        spoil(node, damage)
    east.does("cluster", "switch-over")
    assert all("a record is damaged" in node.log.read_text() for node in followers)
    west.await_role("primary")
    assert await histories(west) == whole and await listed(west) == IDS


async def test_a_promotion_checks_the_only_replica_on_another_node(sites: Sites) -> None:
    east, west = await filled_sites(sites, count=1)
    whole = await histories(east)
    [first] = west.members
    assert west.cluster
    second = west.cluster.new_node()
    west.members.append(second)
    second.start()
    east.kill()
    spoil(first, page)
    assert not Site([second]).does("cluster", "promote", "--old-primary-stopped")["problem"]
    assert "is repairing damaged records from the backup storage" in first.log.read_text()
    assert await histories(west) == whole


def restart_with_hanging_database(sites: Sites, node: harness.Process) -> pathlib.Path:
    """Returns a path. While it exists, the syncs of the node's database hang."""
    hang = sites.directory / "hang"
    node.environment = (
        node.environment
        | preloaded(sites.directory, "HANGING_SYNCS", hang)
        | {"HANGING_FILE": "rows.db"}
    )
    node.restart()
    return hang


async def test_node_with_a_hanging_database_write_serves_new_metadata(sites: Sites) -> None:
    east, west = await filled_sites(sites, count=3)
    _, slow, _ = leader_first(west)
    hang = restart_with_hanging_database(sites, slow)
    with contextlib.ExitStack() as stack:
        # The check holds the database's write lock while it waits for a sync.
        hang.touch()
        stack.callback(hang.unlink)
        stack.enter_context(waiting_switch_over(east))
        for name in ("first", "second"):
            cli(east.members[0], "namespace", "create", name)
            until(lambda name=name: name in cli(slow, "namespace", "list", "--command-timeout=30s"))


@pytest.mark.long
async def test_a_check_outlasts_its_command_and_the_meta_leader(sites: Sites) -> None:
    east, west = await filled_sites(sites, count=3)
    whole = await histories(east)
    leader, slow, _ = leader_first(west)
    hang = restart_with_hanging_database(sites, slow)
    with contextlib.ExitStack() as stack:
        # A check waits for a sync of the database.
        hang.touch()
        stack.callback(hang.unlink)
        with waiting_switch_over(east):
            assert east.takes_changes()
        [request] = sites.store.glob("checks/*")
        first_id = request.read_bytes()[6:22]
        with waiting_switch_over(east) as command:
            assert request.read_bytes()[6:22] == first_id, "two commands would starve each other"
            leader.kill9()
            spoil(leader, value)
            west.start()
            until(lambda: "a record is damaged" in leader.log.read_text(), leader.tail)
            assert east.takes_changes()
            stack.close()
            assert "Nothing is lost" in command.communicate(timeout=120)[0]
    west.await_role("primary")
    assert await histories(west) == whole


@pytest.mark.long
async def test_a_dead_standby_costs_callers_no_pause(sites: Sites) -> None:
    east, west = await filled_sites(sites)
    west.kill()
    assert "has not responded" in east.refuses("cluster", "switch-over")
    assert "starting a switchover" not in east.members[0].log.read_text()


async def test_the_status_names_a_failed_check(sites: Sites) -> None:
    east, west = await filled_sites(sites)
    # This keeps the node from rebuilding its database.
    database(west.members[0]).with_name("unfinished.db").mkdir()
    spoil(west.members[0], page)
    with waiting_switch_over(east, "waits for the standby"):
        west.await_status(lambda s: not s["is_healthy"] and "records" in s["detail"])
        assert east.takes_changes()


async def test_no_switch_over_if_all_replicas_are_damaged(sites: Sites) -> None:
    east, west = await filled_sites(sites, count=3)
    for node in west.members:
        spoil(node, value)
    assert "shard 1 has damaged records" in east.refuses("cluster", "switch-over")
    assert "starting a switchover" not in east.members[0].log.read_text()


async def test_the_released_build_switches_over_and_back(sites: Sites) -> None:
    held = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "17"}
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store), **held)
    east.members[0].release = last_release()
    east.start()
    west.start()
    await begin(east, "first")
    for old, new in ((east, west), (west, east)):
        old.await_status(lambda status: any(x["manifest"] for x in status["standbys"]))
        done = old.command("cluster", "switch-over")
        assert done.returncode == 0, done.stderr
        new.await_role("primary")
        await await_listed(new, {"first"})
