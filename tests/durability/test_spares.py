"""A single node loses and repeats no message if one of its rows is damaged."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import pathlib
import shutil
import sqlite3
import struct
import uuid
from collections.abc import Callable
from typing import Any

import pytest
from families import FAMILY, Ward, family
from temporalio import workflow
from temporalio.client import Client
from temporalio.workflow import ParentClosePolicy

from disks import metric
from helpers import await_event, kinds, working
from notified import numbered, orders, subscribe
from support import harness
from support.polling import eventually, until
from support.receivers import ALLOW_LOOPBACK, Receiver
from support.stored import stored_case
from support.timing import sized

pytestmark = pytest.mark.everspan

Damage = Callable[[pathlib.Path, bytes], None]

SHARD = (1).to_bytes(4, "big")
PAGE = 8192
# The sizes of the headers of SQLite's write-ahead log, and of each page in it.
WAL_HEADER, FRAME = 32, 24
# The first bytes of the pages of `rows`. The values of `spares` are in other kinds of pages.
INDEX_PAGES = (2, 10)
RESTORED = "restoring it from its spare"
# What each receiver must get exactly once.
EVENTS = {
    "signalled": "WORKFLOW_EXECUTION_SIGNALED",
    "flooded": "WORKFLOW_EXECUTION_SIGNALED",
    "cancel-child": "WORKFLOW_EXECUTION_CANCEL_REQUESTED",
    "terminate-child": "WORKFLOW_EXECUTION_TERMINATED",
    "parent": "CHILD_WORKFLOW_EXECUTION_TERMINATED",
}


@workflow.defn
class LastWord:
    """Closes without waiting for its signal."""

    @workflow.run
    async def run(self, to: str, word: str) -> None:
        signal = workflow.get_external_workflow_handle(to).signal("hear", word)
        self.sending = asyncio.create_task(signal)
        await asyncio.sleep(0)


def query(file: pathlib.Path, statement: str, *values: object) -> list[Any]:
    with contextlib.closing(sqlite3.connect(file, timeout=60)) as db, db:
        return db.execute(statement, values).fetchall()


def keys(file: pathlib.Path, first_bytes: bytes, table: str = "rows") -> list[bytes]:
    found = query(file, f"SELECT k FROM {table} WHERE k > ? ORDER BY k", SHARD)
    return [key for (key,) in found if key[4] in first_bytes]


def in_value(file: pathlib.Path, key: bytes) -> None:
    query(file, "UPDATE rows SET v = x'ee' WHERE k = ?", key)


def in_place(offset: Callable[[bytes], int], mask: int) -> Damage:
    """Flips bits as a disk does: the row stays where it is, even out of order."""

    def damage(file: pathlib.Path, key: bytes) -> None:
        [(sums,)] = query(file, "SELECT sums FROM rows WHERE k = ?", key)
        raw, at = bytearray(file.read_bytes()), 0
        while (at := raw.find(key + struct.pack(">q", sums), at + 1)) > 0:
            if raw[at - at % PAGE] in INDEX_PAGES:
                raw[at + offset(key)] ^= mask
        file.write_bytes(raw)

    return damage


DAMAGES = {
    "value": in_value,
    "shard": in_place(lambda _: 0, 0x80),
    "kind": in_place(lambda _: 4, 0x40),
    "end of the key": in_place(lambda key: len(key) - 1, 1),
    "checksum of the key": in_place(len, 1),
}


def node(directory: pathlib.Path) -> tuple[harness.Process, pathlib.Path]:
    """A single node, and its database."""
    server = harness.process(directory, directory / "data", ["--shards=1"])
    server.environment = dict(ALLOW_LOOPBACK)
    return server, directory / "data" / "store" / "rows.db"


async def hold_messages(server: harness.Process, file: pathlib.Path) -> Callable[[], None]:
    """Sends messages to unreadable runs. Returns a function that repairs those."""

    def toggle() -> None:
        for run in runs:
            flip = "UPDATE rows SET sums = (sums | 1) - (sums & 1) WHERE substr(k, 1, 21) = ?"
            query(file, flip, SHARD + b"r" + uuid.UUID(run.run_id).bytes)

    with server:
        client = await Client.connect(server.address)
        async with working(client, "q", FAMILY, max_cached_workflows=0):
            for name in ("signalled", "flooded"):
                await client.start_workflow(Ward.run, id=name, task_queue="idle")
            await family(client, "cancel", "q", ParentClosePolicy.REQUEST_CANCEL)
            await family(client, "terminate", "q", ParentClosePolicy.TERMINATE)
            await family(client, "parent", "q")
        runs = [await client.get_workflow_handle(name).describe() for name in EVENTS]
    toggle()
    with server:
        client = await Client.connect(server.address)
        for name in ("cancel", "terminate", "parent-child"):
            await client.get_workflow_handle(name).terminate()
        async with working(client, "q", [LastWord]):
            for to, word in (("signalled", "farewell"), ("flooded", "long" * 9_000)):
                await client.execute_workflow(
                    LastWord.run, args=[to, word], id=f"to-{to}", task_queue="q"
                )
    return toggle


async def assert_delivered_once(server: harness.Process) -> None:
    client = await Client.connect(server.address)
    for name, event in EVENTS.items():
        await await_event(client.get_workflow_handle(name), event)
    for name, event in EVENTS.items():
        assert (await kinds(client.get_workflow_handle(name))).count(event) == 1


@pytest.mark.parametrize("kind", [b"o", b"p"])
async def test_any_damage_of_any_row(tmp_path: pathlib.Path, kind: bytes) -> None:
    """This build sets such messages aside. Under protocol 13, they stayed in the outbox."""
    server, original = node(tmp_path)
    if kind == b"o":
        stored_case("messages-in-outbox", tmp_path)
    else:
        (await hold_messages(server, original))()
    assert keys(original, kind)
    rows = keys(original, b"oOpi")
    # A node waits a second before it retries the messages that it has set aside.
    sample = zip(rows[-2:] if kind == b"p" else rows, itertools.cycle(DAMAGES))
    cases = sized(sample, itertools.product(rows, DAMAGES))
    for number, (key, damage) in enumerate(cases):
        print(key, damage)
        shutil.copytree(tmp_path / "data", tmp_path / str(number) / "data")
        server, file = node(tmp_path / str(number))
        DAMAGES[damage](file, key)
        with server:
            await assert_delivered_once(server)
            assert metric(server, "everspan_damaged_rows_total") >= 1
        assert RESTORED in server.log.read_text()
        assert not query(file, "SELECT * FROM lost"), "the row's neighbours are in doubt"
        assert keys(file, b"oOpi", "spares") == keys(file, b"oOpi")


def overwrite(file: pathlib.Path, text: bytes, first_page: int, stride: int) -> None:
    """Damages `text` in the pages of `rows`, past the lock that a running node holds."""
    with file.open("r+b") as opened:
        raw, at = opened.read(), 0
        while (at := raw.find(text, at + 1)) > 0:
            if raw[at - (at - first_page) % stride] in INDEX_PAGES:
                opened.seek(at)
                opened.write(b"\xee")


async def test_damage_while_the_node_runs(tmp_path: pathlib.Path) -> None:
    server, file = node(tmp_path)
    repair_receivers = await hold_messages(server, file)
    server.environment["EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS"] = "50"
    wal = file.with_name("rows.db-wal")

    async def is_restored() -> bool:
        # Readers use their cached pages until the next write, which also renews the damaged page
        # from the writer's cache. No restore runs right after it, so no restored row is damaged.
        name = str(uuid.uuid4())
        await client.start_workflow(Ward.run, id=name, task_queue="idle")
        until(lambda: name.encode() in wal.read_bytes() + file.read_bytes(), "no checkpoint")
        if RESTORED in server.log.read_text():
            return True
        # This also hits the sender's history.
        overwrite(file, b"farewell", 0, PAGE)
        overwrite(wal, b"farewell", WAL_HEADER + FRAME, FRAME + PAGE)
        return False

    with server:
        client = await Client.connect(server.address)
        await eventually(is_restored, "no spare is used", timeout=120, every=1)
    repair_receivers()
    with server:
        await assert_delivered_once(server)


def hide(file: pathlib.Path, key: bytes) -> None:
    """Overwrites the pointer to a row's cell with its neighbour."""
    [(sums,)] = query(file, "SELECT sums FROM spares WHERE k = ?", key)
    raw, at = bytearray(file.read_bytes()), 0
    while (at := raw.find(key + struct.pack(">q", sums), at + 1)) > 0:
        if raw[page := at - at % PAGE] == 10:
            [count] = struct.unpack_from(">H", raw, page + 3)
            cells = struct.unpack_from(f">{count}H", raw, page + 8)
            index = cells.index(max(cell for cell in cells if page + cell < at))
            struct.pack_into(">H", raw, page + 8 + 2 * index, cells[index - 1])
    file.write_bytes(raw)


async def test_a_damaged_page_hides_no_message(tmp_path: pathlib.Path) -> None:
    stored_case("messages-in-outbox", tmp_path)
    server, file = node(tmp_path)
    # One of them may be in an interior page.
    for key in keys(file, b"o")[::-3]:
        hide(file, key)
    with server:
        await assert_delivered_once(server)
    assert "a page of the database is damaged" in server.log.read_text()


def in_value_after_spares(file: pathlib.Path, key: bytes) -> None:
    """A start in between must replace the damaged page of spares."""
    [(page,)] = query(file, "SELECT rootpage FROM sqlite_master WHERE name = 'spares'")
    with file.open("r+b") as opened:
        opened.seek((page - 1) * PAGE)
        opened.write(b"\xee" * 64)
    server, _ = node(file.parents[2])
    with server:
        assert "the database was rebuilt" in server.log.read_text()
    in_value(file, keys(file, key[4:5])[1])


@pytest.mark.parametrize("damage", [in_value_after_spares, DAMAGES["kind"]], ids=["value", "key"])
async def test_a_damaged_notification_arrives(tmp_path: pathlib.Path, damage: Damage) -> None:
    server, file = node(tmp_path)
    with Receiver(None) as receiver:
        with server:
            subscribe(server.address, receiver)
            await orders(server.address, numbered("order", 3))
        damage(file, keys(file, b"N")[1])
        receiver.recover()
        with server:
            until(lambda: len(set(receiver.workflows())) == 3, "a notification is missing")
        assert RESTORED in server.log.read_text()
        assert not receiver.events("notification.gap")
