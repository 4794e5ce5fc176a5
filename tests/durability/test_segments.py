"""Segments in a real server: their contents survive restarts, damage, repairs and deletions."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import random
import sqlite3
import uuid
from dataclasses import dataclass, field

import pytest
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest as DeleteRequest
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.common import SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.service import RPCError, RPCStatusCode

from nodes import cluster as make
from support import harness
from support.polling import until
from support.segments import TINY_SEGMENTS

pytestmark = pytest.mark.everspan

FREQUENT = TINY_SEGMENTS | {"EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "50"}
KEYWORD = SearchAttributeKey.for_keyword("EverspanKeyword")
NUMBER = SearchAttributeKey.for_int("EverspanInt")
BLOCKS = "substr(k, 5, 1) = x'ff'"


@dataclass
class Orders:
    """Workflows with random IDs and attributes, and what the server must say about them."""

    dice: random.Random = field(default_factory=lambda: random.Random(1))
    # The number and the status of each ID.
    stored: dict[str, tuple[int, WorkflowExecutionStatus]] = field(default_factory=dict)
    deleted: set[str] = field(default_factory=set)

    async def change(self, server: harness.Process, count: int) -> None:
        """Starts workflows, and closes or deletes some earlier ones."""
        client = await Client.connect(server.address)
        for _ in range(count):
            name = str(uuid.UUID(int=self.dice.getrandbits(128)))
            number = self.dice.randrange(1_000)
            pairs = [SearchAttributePair(KEYWORD, name[0]), SearchAttributePair(NUMBER, number)]
            await client.start_workflow(
                "Order", id=name, task_queue="q", search_attributes=TypedSearchAttributes(pairs)
            )
            self.stored[name] = (number, WorkflowExecutionStatus.RUNNING)
            old = self.dice.choice(list(self.stored))
            number, status = self.stored[old]
            if status == WorkflowExecutionStatus.RUNNING:
                await client.get_workflow_handle(old).terminate()
                self.stored[old] = (number, WorkflowExecutionStatus.TERMINATED)
            else:
                request = {"namespace": "default", "workflow_execution": {"workflow_id": old}}
                await client.workflow_service.delete_workflow_execution(DeleteRequest(**request))
                del self.stored[old]
                self.deleted.add(old)

    async def check(self, server: harness.Process) -> None:
        client = await Client.connect(server.address)

        async def listed(query: str) -> list[str]:
            return sorted([run.id async for run in client.list_workflows(query, page_size=7)])

        for name, (_, status) in self.stored.items():
            assert (await client.get_workflow_handle(name).describe()).status == status
            assert await listed(f"WorkflowId = '{name}'") == [name]
        for name in self.deleted:
            with pytest.raises(RPCError) as error:
                await client.get_workflow_handle(name).describe()
            assert error.value.status == RPCStatusCode.NOT_FOUND
        for first in "0123456789abcdef":
            expected = sorted(name for name in self.stored if name[0] == first)
            assert await listed(f"{KEYWORD.name} = '{first}'") == expected
        low = sorted(name for name, (number, _) in self.stored.items() if number < 300)
        assert await listed(f"{NUMBER.name} < 300") == low


def query(data: pathlib.Path, statement: str) -> int:
    """The first value of a query, or the number of changed rows."""
    with contextlib.closing(sqlite3.connect(data / "store" / "rows.db")) as db, db:
        cursor = db.execute(statement)
        return cursor.fetchone()[0] if cursor.description else cursor.rowcount


async def stop_with_blocks(server: harness.Process, data: pathlib.Path, orders: Orders) -> None:
    """A sweep may have just emptied the segments, so this adds changes until some remain."""
    server.stop()
    for _ in range(20):
        if query(data, f"SELECT count(*) FROM rows WHERE {BLOCKS}"):
            return
        server.start()
        await orders.change(server, 3)
        server.stop()
    pytest.fail("the database has no segments")


@pytest.fixture
def own(tmp_path: pathlib.Path) -> harness.Process:
    server = harness.process(tmp_path, tmp_path / "data", ["--shards=2"])
    server.environment = dict(FREQUENT)
    return server


async def test_lookups_and_lists_are_right_after_each_kill(own: harness.Process) -> None:
    orders = Orders()
    with own:
        harness.add_search_attributes(own.address)
        for _ in range(3):
            await orders.change(own, 50)
            own.kill9()
            own.start()
            await orders.check(own)
    assert query(own.data_dir, "PRAGMA user_version") == 2


async def test_single_node_restores_a_damaged_block(own: harness.Process) -> None:
    orders, file = Orders(), own.data_dir / "store" / "rows.db"
    with own:
        harness.add_search_attributes(own.address)
        await orders.change(own, 100)
        await stop_with_blocks(own, own.data_dir, orders)
        with contextlib.closing(sqlite3.connect(file)) as db, db:
            key, block = db.execute(f"SELECT k, v FROM rows WHERE {BLOCKS}").fetchone()
            [parity] = db.execute("SELECT v FROM parity").fetchone()
            damaged = block[:-1] + bytes([block[-1] ^ 1])
            db.execute("UPDATE rows SET v = ? WHERE k = ?", (damaged, key))
            # A trigger has deleted the parity, which damage on a disk would not do.
            db.execute("INSERT INTO parity VALUES (1, ?)", (parity,))
        own.start()
        await orders.check(own)
        await orders.change(own, 50)
        await orders.check(own)
        assert "the database was rebuilt, and has all its records" in own.tail(1_000)


async def test_replica_with_damaged_blocks_is_repaired_by_a_copy(tmp_path: pathlib.Path) -> None:
    orders = Orders()
    with make(tmp_path, environment=FREQUENT) as cluster:
        node, other, _ = cluster.nodes
        harness.add_search_attributes(other.address)
        await orders.change(other, 100)
        await stop_with_blocks(node, node.data, orders)
        assert query(node.data, f"UPDATE rows SET v = x'ee' WHERE {BLOCKS}")
        node.start()
        await orders.change(other, 30)
        # A comparison reads every row, so it finds the damage.
        await asyncio.to_thread(
            until, lambda: cluster.command("verify").stdout.count("same on 1,2,3") == 4, node.tail
        )
        assert "all damaged records are repaired" in node.messages()
        other.kill9()
        await asyncio.to_thread(cluster.await_leaders)
        await orders.check(node)


async def test_secure_deletion_removes_ids_from_segments(own: harness.Process) -> None:
    orders, file = Orders(), own.data_dir / "store" / "rows.db"
    with own:
        harness.add_search_attributes(own.address)
        await orders.change(own, 100)
        await stop_with_blocks(own, own.data_dir, orders)
        own.environment["EVERSPAN_STORAGE_SCRUB_INTERVAL_MS"] = "1000"
        own.environment["EVERSPAN_LOG_LEVEL"] = "info"
        own.start()
        until(lambda: "finished secure deletion" in own.log.read_text(), own.tail)
        await orders.check(own)
    assert query(own.data_dir, f"SELECT count(*) FROM rows WHERE {BLOCKS}") == 0
    raw = file.read_bytes()
    assert orders.deleted and not [name for name in orders.deleted if name[8:].encode() in raw]
