"""On a single node, one damaged row holds up no other run's timers or messages."""

from __future__ import annotations

import contextlib
import pathlib
import sqlite3
import struct
import uuid
import zlib
from collections.abc import Callable, Iterator
from datetime import timedelta

import pytest
from families import AFTER_START, FAMILY, Ward, family, result
from temporalio.client import Client
from temporalio.common import Priority
from temporalio.workflow import ParentClosePolicy

from helpers import await_event, working
from notified import numbered, orders, subscribe
from support import harness
from support.concurrency_limits import Limits
from support.polling import eventually, until
from support.receivers import ALLOW_LOOPBACK, Receiver
from support.rpcs import reset_request

pytestmark = pytest.mark.everspan

SHARD = (1).to_bytes(4, "big")


@pytest.fixture
def own(tmp_path: pathlib.Path) -> harness.Process:
    return harness.process(tmp_path, tmp_path / "data", ["--shards=1"])


@contextlib.contextmanager
def stopped(server: harness.Process) -> Iterator[sqlite3.Connection]:
    """The database of a node that restarts afterwards. No spare will repair its damage."""
    assert server.data_dir
    server.stop()
    with contextlib.closing(sqlite3.connect(server.data_dir / "store" / "rows.db")) as db, db:
        db.execute("UPDATE spares SET v = x'ee'")
        yield db
    server.start()


def flip(db: sqlite3.Connection, prefix: bytes, column: str = "v", skip: int = 0) -> None:
    """Damages a row with a prefix. A second call repairs it."""
    first = f"SELECT k, {column} FROM rows WHERE k >= ? ORDER BY k LIMIT 1 OFFSET {skip}"
    key, old = db.execute(first, [SHARD + prefix]).fetchone()
    assert key.startswith(SHARD + prefix)
    db.execute(f"UPDATE rows SET {column} = ? WHERE k = ?", [old[:-1] + bytes([old[-1] ^ 1]), key])


async def await_set_aside(server: harness.Process, messages: int = 1) -> None:
    """Waits until exactly this many messages are set aside, and that change is committed."""
    until(
        lambda: server.log.read_text().count("shards is postponed") == messages,
        server.tail,
    )
    # The log line comes before the commit. Only a later write waits for that; a read does not.
    client = await Client.connect(server.address)
    await client.start_workflow("Idle", id=str(uuid.uuid4()), task_queue="idle")


async def damaged_parent(server: harness.Process, name: str) -> bytes:
    """Ends the child of a parent with an unreadable row, and returns the row's prefix."""
    client = await Client.connect(server.address)
    async with working(client, "q", FAMILY, max_cached_workflows=0):
        parent, child = await family(client, name, "q")
    prefix = b"r" + uuid.UUID((await parent.describe()).run_id).bytes
    with stopped(server) as db:
        flip(db, prefix)
    await child.terminate()
    return prefix


async def test_a_message_to_an_unreadable_run_is_set_aside(own: harness.Process) -> None:
    with own:
        prefix = await damaged_parent(own, "damaged")
        client = await Client.connect(own.address)
        async with working(client, "q", FAMILY):
            parent, child = await family(client, "healthy", "q")
            await child.signal(Ward.hear, "done")
            assert await result(parent) == "done"
        with stopped(own) as db:
            flip(db, prefix)
        await await_event(
            client.get_workflow_handle("damaged"), "CHILD_WORKFLOW_EXECUTION_TERMINATED"
        )


async def test_an_unreadable_gate_keeps_no_place_of_another(own: harness.Process) -> None:
    with own:
        limits, client = Limits(own.http), await Client.connect(own.address)
        limits.set(1, by_fairness_key=True)
        limits.set(1, workflow_type="Ward")

        async def begin(key: str) -> None:
            async with working(client, "q", FAMILY, max_cached_workflows=0):
                run = await client.start_workflow(
                    Ward.run, id=key, task_queue="q", priority=Priority(fairness_key=key)
                )
                await await_event(run, "WORKFLOW_TASK_COMPLETED")

        await begin("damaged")
        with stopped(own) as db:
            first = "SELECT substr(min(k), 5) FROM rows WHERE k >= ?"
            [head] = db.execute(first, [SHARD + b"g\x01"]).fetchone()
            flip(db, head)
        await client.get_workflow_handle("damaged").terminate()
        await await_set_aside(own)
        await begin("healthy")
        with stopped(own) as db:
            flip(db, head)
        limits.await_gate(0, 0, "damaged", by_fairness_key=True)
        limits.await_gate(1, 0, workflow_type="Ward")


def in_outbox(db: sqlite3.Connection) -> None:
    """The report goes back into the outbox, where only its key matches its checksums."""
    [sent] = db.execute("SELECT v FROM rows WHERE k = ?", [SHARD + b"O"]).fetchone()
    key = SHARD + b"o" + SHARD + (int.from_bytes(sent, "big") + 1).to_bytes(8, "big")
    [sums] = struct.unpack(">q", struct.pack(">II", zlib.crc32(key), 0))
    move = "UPDATE rows SET k = ?, sums = ? WHERE k = ?"
    assert db.execute(move, [key, sums, SHARD + b"p" + bytes(8)]).rowcount == 1


def without_key(db: sqlite3.Connection) -> None:
    in_outbox(db)
    flip(db, b"o", "k")


def set_aside(db: sqlite3.Connection) -> None:
    flip(db, b"p")


@pytest.mark.parametrize("damage", [in_outbox, without_key, set_aside])
async def test_an_unreadable_message_is_asked_for_again(
    own: harness.Process, damage: Callable[[sqlite3.Connection], None]
) -> None:
    """No checkpoint removes its row meanwhile."""
    own.environment = {"EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "3600000"}
    with own:
        prefix = await damaged_parent(own, "order")
        limits = Limits(own.http)
        limits.set(1, workflow_type="Other")
        # A damaged key puts its neighbours in doubt. This task's row shields those of the runs.
        client = await Client.connect(own.address)
        await client.start_workflow("Idle", id="idle", task_queue="idle")
        await await_set_aside(own)
        with stopped(own) as db:
            flip(db, prefix)
            damage(db)
        client = await Client.connect(own.address)
        await await_event(
            client.get_workflow_handle("order"), "CHILD_WORKFLOW_EXECUTION_TERMINATED"
        )
        report = (
            "messages between shards may be lost"
            if damage is without_key
            else "a message between shards is lost"
        )
        until(lambda: report in own.log.read_text(), "the loss is not logged")
        # A new limit needs a readable outbox.
        limits.set(1, workflow_type="Later")


@pytest.mark.parametrize(
    ("policy", "event"),
    [
        (ParentClosePolicy.TERMINATE, "WORKFLOW_EXECUTION_TERMINATED"),
        (ParentClosePolicy.REQUEST_CANCEL, "WORKFLOW_EXECUTION_CANCEL_REQUESTED"),
    ],
)
async def test_a_lost_close_policy_is_repeated(
    own: harness.Process, policy: ParentClosePolicy, event: str
) -> None:
    """It reaches a child that has continued as new, and spares one that was reset afterwards."""
    with own:
        client = await Client.connect(own.address)
        async with working(client, "q", FAMILY, max_cached_workflows=0):
            parent, child = await family(client, "lost", "q", policy)
            first = client.get_workflow_handle(child.id, run_id=(await child.describe()).run_id)
            await child.signal(Ward.hear, "continue")
            await await_event(first, "WORKFLOW_EXECUTION_CONTINUED_AS_NEW")
            await await_event(child, "WORKFLOW_TASK_COMPLETED")
            ended, revived = await family(client, "revived", "q", ParentClosePolicy.TERMINATE)
            leaving, abandoned = await family(client, "abandoned", "q")
            _, awaited = await family(client, "awaited", "q", ParentClosePolicy.TERMINATE)
        await leaving.terminate()
        await ended.terminate()
        await await_event(revived, "WORKFLOW_EXECUTION_TERMINATED")
        reset = ["workflow", "reset", "-w", revived.id, "--event-id=4", "--reason=again"]
        done = harness.run_everspan(*reset, "--address", own.address)
        assert done.returncode == 0, done.stderr
        prefix = b"r" + uuid.UUID((await child.describe()).run_id).bytes
        with stopped(own) as db:
            flip(db, prefix)
        await parent.terminate()
        await await_set_aside(own)
        with stopped(own) as db:
            flip(db, prefix)
            set_aside(db)
        await await_event(child, event)
        # The sweep has reached these newer runs before.
        for spared in (revived, abandoned, awaited):
            assert (await spared.describe()).close_time is None


async def test_a_child_outlives_the_loss_of_its_adoption(own: harness.Process) -> None:
    """It asks the run that a second reset has replaced, before the new run can adopt it again."""
    with own:
        client = await Client.connect(own.address)
        async with working(client, "q", FAMILY, max_cached_workflows=0):
            ended, older = await family(client, "ended", "q", ParentClosePolicy.TERMINATE)
            parent, child = await family(client, "reset", "q", ParentClosePolicy.TERMINATE)
        base = (await parent.describe()).run_id

        async def reset() -> str:
            request = reset_request(parent.id, AFTER_START)
            request.workflow_execution.run_id = base
            return (await client.workflow_service.reset_workflow_execution(request)).run_id

        def flip_runs(db: sqlite3.Connection, *run_ids: str) -> None:
            for run_id in run_ids:
                flip(db, b"r" + uuid.UUID(run_id).bytes)

        async def is_adopted() -> bool:
            return (await child.describe()).parent_run_id != base

        await reset()
        await eventually(is_adopted, "the first adoption")
        children = [(await run.describe()).run_id for run in (older, child)]
        with stopped(own) as db:
            flip_runs(db, *children)
        latest = await reset()
        await ended.terminate()
        await await_set_aside(own, 2)
        with stopped(own) as db:
            flip_runs(db, latest, *children)
            # The adoption and both policies.
            for skip in range(3):
                flip(db, b"p", skip=skip)
        await await_event(older, "WORKFLOW_EXECUTION_TERMINATED")
        assert (await child.describe()).close_time is None


async def test_all_timers_fire_despite_a_damaged_one(own: harness.Process) -> None:
    with own:
        client = await Client.connect(own.address)
        timeout = timedelta(seconds=3)
        runs = [
            await client.start_workflow(Ward.run, id=name, task_queue="q", run_timeout=timeout)
            for name in "abc"
        ]
        with stopped(own) as db:
            flip(db, b"T", "k", skip=1)
        for run in runs:
            await await_event(run, "WORKFLOW_EXECUTION_TIMED_OUT")


async def test_notifications_pass_one_with_a_damaged_key(own: harness.Process) -> None:
    own.environment = dict(ALLOW_LOOPBACK)
    with Receiver(None) as receiver, own:
        subscribe(own.address, receiver)
        await orders(own.address, numbered("order", 3))
        with stopped(own) as db:
            flip(db, b"Ne", "k", skip=1)
            receiver.recover()
        [gap] = until(lambda: receiver.events("notification.gap"))
        assert (gap["count"], len(set(receiver.workflows()))) == (1, 2)


async def test_a_run_with_a_damaged_history_is_erased(own: harness.Process) -> None:
    with own:
        client = await Client.connect(own.address)
        run = await client.start_workflow(Ward.run, id="damaged", task_queue="q")
        await run.signal(Ward.hear, "secret")
        with stopped(own) as db:
            flip(db, b"h")
        done = harness.run_everspan("workflow", "erase", "-yw", run.id, "--address", own.address)
        assert done.returncode == 0, done.stderr
        with stopped(own) as db:
            histories = "SELECT k FROM rows WHERE substr(k, 1, 5) = ?"
            assert not db.execute(histories, [SHARD + b"h"]).fetchall()
