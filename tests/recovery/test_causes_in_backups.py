"""A backup has the cause of each of its changes, even one that passed through a client."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import time
from collections.abc import AsyncIterator
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.client import Client

from cluster_commands import works
from helpers import working
from nodes import PATIENCE
from nodes import cluster as make
from support import harness
from support.polling import eventually

pytestmark = pytest.mark.everspan

SENDERS = 24
# Seconds by which the questions of the node that takes the backup reach one other node late.
DELAY = 0.3


@workflow.defn
class Sender:
    """Runs one activity after the other."""

    @workflow.run
    async def run(self, inbox: str) -> None:
        """Never ends."""
        while True:
            timeout = timedelta(seconds=PATIENCE)
            await workflow.execute_activity("send", inbox, start_to_close_timeout=timeout)


@contextlib.asynccontextmanager
async def slow_link(target: str, delay: list[float]) -> AsyncIterator[str]:
    """An address that passes bytes to `target` after `delay[0]` seconds, and replies at once."""
    host, port = target.split(":")
    connections: set[asyncio.Task] = set()

    async def carry(source: asyncio.StreamReader, sink: asyncio.StreamWriter, late: list[float]):
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def read() -> None:
            while data := await source.read(1 << 16):
                queue.put_nowait((time.monotonic() + late[0], data))
            raise ConnectionResetError

        async def write() -> None:
            while True:
                due, data = await queue.get()
                await asyncio.sleep(due - time.monotonic())
                sink.write(data)

        with contextlib.closing(sink):
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(read())
                tasks.create_task(write())

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            replies, requests = await asyncio.open_connection(host, int(port))
            ways = carry(reader, requests, delay), carry(replies, writer, [0.0])
            await asyncio.gather(*ways, return_exceptions=True)

    server = await asyncio.start_server(
        lambda reader, writer: connections.add(asyncio.create_task(connect(reader, writer))), host
    )
    try:
        yield f"{host}:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for connection in connections:
            connection.cancel()


async def everspan(address: str, *arguments: str) -> None:
    """Runs an `everspan cluster` command that must succeed."""
    await asyncio.to_thread(works, address, *arguments)


async def count(client: Client, workflow_id: str, attributes: str) -> int:
    """The number of events of one type in a history."""
    history = await client.get_workflow_handle(workflow_id).fetch_history()
    return sum(event.HasField(f"{attributes}_event_attributes") for event in history.events)


async def test_no_backup_has_a_completion_without_its_signal(tmp_path: pathlib.Path) -> None:
    """Activities signal other workflows and then complete. The backup's cut reaches one node late,
    and that node's shards complete activities meanwhile whose signals went to the others."""
    old, backup, delay = make(tmp_path), str(tmp_path / "backup"), [0.0]
    first, second = old.nodes[:2]
    sent = [0] * SENDERS
    async with slow_link(old.founders[2], delay) as slow:
        first.config.write_text(first.config.read_text().replace(old.founders[2], slow))
        try:
            await asyncio.to_thread(old.start)
            client = await Client.connect(second.address)
            others = await Client.connect(old.nodes[2].address)

            @activity.defn
            async def send(inbox: str) -> None:
                await asyncio.sleep(DELAY / 2)
                await others.get_workflow_handle(inbox).signal("word")
                sent[int(inbox.removeprefix("inbox-"))] += 1

            for n in range(SENDERS):
                await client.start_workflow("Inbox", id=f"inbox-{n}", task_queue="nobody")
                await client.start_workflow(
                    Sender.run, f"inbox-{n}", id=f"sender-{n}", task_queue="senders"
                )
            async with working(client, "senders", [Sender], [send]):
                async with asyncio.timeout(PATIENCE):
                    await eventually(lambda: min(sent) >= 2, lambda: sent)
                delay[0] = DELAY
                await everspan(first.address, "backup", "--to", backup)
                delay[0] = 0.0
        finally:
            old.stop()

    (tmp_path / "new").mkdir()
    with harness.process(tmp_path / "new") as new:
        await everspan(new.address, "restore", "--from", backup)
        await everspan(new.address, "promote")
        client = await Client.connect(new.address)
        for n in range(SENDERS):
            completed = await count(client, f"sender-{n}", "activity_task_completed")
            signalled = await count(client, f"inbox-{n}", "workflow_execution_signaled")
            assert 1 <= completed <= signalled, f"sender {n}"
