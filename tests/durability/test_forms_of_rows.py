"""Split heads, sealed histories and the value index, through an upgrade, a kill and a restore."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import sqlite3
from datetime import timedelta

import pytest
from temporalio import workflow
from temporalio.client import Client
from temporalio.common import SearchAttributeKey

from helpers import working
from support import harness
from support.durability.histories import checked_history, command, shout
from support.polling import until
from support.rpcs import reset_request
from support.stored import stored_case

pytestmark = pytest.mark.everspan

DONE = SearchAttributeKey.for_int("Done")
FLAGS = ["--shards=1", "--search-attribute=Done=Int"]
NOTE = "n" * 2_000


@workflow.defn
class Steps:
    def __init__(self) -> None:
        self.done, self.is_over = 0, False

    @workflow.run
    async def run(self) -> int:
        await workflow.wait_condition(lambda: self.is_over)
        return self.done

    @workflow.update
    async def work(self, count: int) -> None:
        for _ in range(count):
            await workflow.execute_activity(shout, "a", start_to_close_timeout=timedelta(minutes=1))
        self.done += count
        workflow.upsert_search_attributes([DONE.value_set(self.done)])
        workflow.upsert_memo({"done": self.done})

    @workflow.signal
    def end(self) -> None:
        self.is_over = True

    @workflow.query
    def count(self) -> int:
        return self.done


def new_rows(server: harness.Process) -> tuple[int, ...]:
    """Stops a node. Counts its rows of split heads, of sealed histories and of the value index."""
    server.stop()
    assert server.data_dir
    with contextlib.closing(sqlite3.connect(server.data_dir / "store" / "rows.db")) as db:
        rows = db.execute(
            "SELECT k, coalesce(rows.v, large.v) FROM rows LEFT JOIN large ON id = rows.large"
            " WHERE k >= x'00000001'"
        ).fetchall()
    forms = [key[4:5] + value[:1] for key, value in rows]
    return tuple(forms.count(form) for form in (b"r\3", b"h\3", b"y"))


async def work(server: harness.Process, **counts: int) -> None:
    client = await Client.connect(server.address)
    async with working(client, "steps", [Steps], [shout], max_cached_workflows=0):
        for name, count in counts.items():
            handle = client.get_workflow_handle(name)
            if count:
                await asyncio.wait_for(handle.execute_update(Steps.work, count), 60)
            else:
                await handle.signal(Steps.end)
                assert await asyncio.wait_for(handle.result(), 60) == await handle.query("count")


async def check(server: harness.Process, **done: int) -> None:
    client = await Client.connect(server.address)
    for name, count in done.items():
        described = await client.get_workflow_handle(name).describe()
        assert await described.memo() == {"note": NOTE, "done": count}
        for query in (f"Done = {count}", f"Done > {count - 1} AND Done < {count + 0.5}"):
            assert [run.id async for run in client.list_workflows(query)] == [name]
    assert (await client.count_workflows("TaskQueue = 'steps'")).count == len(done)


async def test_runs_go_on_in_the_new_forms(tmp_path: pathlib.Path) -> None:
    # Release 0.4.0 ran 4, 3 and 2 steps of "old", "closed" and "open", and ended "old".
    stored_case("whole-rows", tmp_path)
    first, restored = (harness.process(tmp_path, tmp_path / n, FLAGS) for n in ("data", "restored"))
    first.environment = {"EVERSPAN_LOG_LEVEL": "info"}
    with first:
        until(lambda: "indexes of task queues" in first.log.read_text(), first.tail)
        await work(first, closed=3, open=1)
        before = await checked_history(first.address, "closed")
        await work(first, closed=0)
        first.kill9()
        first.start()
        await check(first, old=4, closed=6, open=3)
        history = await checked_history(first.address, "closed")
        assert history[: len(before)] == before
        command(first, "backup", "--to", str(tmp_path / "backup"))
        assert new_rows(first) == (2, 1, 6)

    with restored:
        command(restored, "restore", "--from", str(tmp_path / "backup"))
        command(restored, "promote")
        assert await checked_history(restored.address, "closed") == history
        await work(restored, open=2)
        await check(restored, old=4, closed=6, open=5)
        client = await Client.connect(restored.address)
        reset = reset_request("closed", len(history) - 1, request_id="reset", reason="test")
        await client.workflow_service.reset_workflow_execution(reset)
        async with working(client, "steps", [Steps], [shout]):
            assert await asyncio.wait_for(client.get_workflow_handle("closed").result(), 60) == 6
