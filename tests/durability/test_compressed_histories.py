"""Large rows of histories are stored compressed. No client notices, and no older release misreads
them."""

from __future__ import annotations

import asyncio
import pathlib
import random
from collections.abc import Iterator
from datetime import timedelta

import pytest
from temporalio import workflow
from temporalio.client import Client

from helpers import working
from nodes import cluster as make
from support import harness
from support.durability.histories import checked_history, command, shout
from support.rpcs import reset_request
from support.tools import last_release

pytestmark = pytest.mark.everspan

STEPS = 6


def text(name: str, step: int) -> str:
    """Words that compress. Every other text is too large for the cache of recent events."""
    words = [f"{name}{n}" for n in range(50)]
    return " ".join(random.Random(step).choices(words, k=8_000 if step % 2 else 1_000))


def is_plain(directory: pathlib.Path, name: str) -> bool:
    """Whether a node's database has texts of this name as they were sent."""
    stored = b"".join(file.read_bytes() for file in (directory / "store").iterdir())
    return any(text(name, step)[:300].encode() in stored for step in range(STEPS))


@workflow.defn
class Shouts:
    """Has an activity work on each text that it gets."""

    def __init__(self) -> None:
        self.waiting: list[str] = []
        self.results: list[str] = []

    @workflow.run
    async def run(self, count: int) -> list[str]:
        while len(self.results) < count:
            await workflow.wait_condition(lambda: bool(self.waiting))
            words, timeout = self.waiting.pop(0), timedelta(minutes=1)
            self.results.append(
                await workflow.execute_activity(shout, words, start_to_close_timeout=timeout)
            )
        return self.results

    @workflow.signal
    def add(self, words: str) -> None:
        self.waiting.append(words)


async def send(address: str, workflow_id: str, name: str, count: int = STEPS) -> list[str]:
    """Sends texts to a workflow that ends after `count` of them. Returns their results."""
    client = await Client.connect(address)
    for step in range(STEPS):
        await client.start_workflow(
            Shouts.run,
            count,
            id=workflow_id,
            task_queue="shouts",
            start_signal="add",
            start_signal_args=[text(name, step)],
        )
    return [text(name, step).upper() for step in range(STEPS)]


async def finish(address: str, workflow_id: str) -> list[str]:
    """The result, from a worker that reads the whole history for each task."""
    client = await Client.connect(address)
    async with working(client, "shouts", [Shouts], [shout], max_cached_workflows=0):
        return await asyncio.wait_for(client.get_workflow_handle(workflow_id).result(), 60)


@pytest.fixture
def servers(tmp_path: pathlib.Path) -> Iterator[list[harness.Process]]:
    """Two single nodes that have not started, with data in `tmp_path` / 0 and 1."""
    own = [harness.process(tmp_path, tmp_path / str(n)) for n in range(2)]
    yield own
    for server in own:
        if server.running:
            server.kill9()


async def test_histories_survive_a_kill_a_reset_and_a_restore(
    servers: list[harness.Process], tmp_path: pathlib.Path
) -> None:
    first, restored = servers
    first.start()
    results = await send(first.address, "one", "apple")
    first.restart()
    assert await finish(first.address, "one") == results

    client = await Client.connect(first.address)
    events = (await client.get_workflow_handle("one").fetch_history()).events
    ends = [e.event_id for e in events if e.HasField("workflow_task_completed_event_attributes")]
    reset = reset_request("one", ends[3], request_id="reset", reason="test")
    await client.workflow_service.reset_workflow_execution(reset)
    assert await finish(first.address, "one") == results
    history = await checked_history(first.address, "one")
    command(first, "backup", "--to", str(tmp_path / "backup"))
    first.stop()

    restored.start()
    command(restored, "restore", "--from", str(tmp_path / "backup"))
    command(restored, "thaw")
    assert await checked_history(restored.address, "one") == history
    restored.stop()
    assert not any(is_plain(tmp_path / str(n), "apple") for n in range(2))


async def test_the_released_build_shares_compressed_rows(
    servers: list[harness.Process], tmp_path: pathlib.Path
) -> None:
    server, restored = servers
    results: list[str] = []
    server.environment = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "17"}
    for name in ("apple", "pear", "plum", "cherry"):
        server.release = None if server.release else last_release()
        server.restart()
        results += await send(server.address, "one", name, count=4 * STEPS)
    command(server, "backup", "--to", str(tmp_path / "backup"))
    history = await checked_history(server.address, "one")
    assert await finish(server.address, "one") == results
    server.stop()

    server.release = restored.release = last_release()
    server.start()
    assert (
        await (await Client.connect(server.address)).get_workflow_handle("one").result() == results
    )
    restored.start()
    command(restored, "restore", "--from", str(tmp_path / "backup"))
    assert await checked_history(restored.address, "one") == history

    # Without the setting, this build may write rows that the release does not know.
    server.release, server.environment = None, {}
    server.restart()
    command(server, "backup", "--to", str(tmp_path / "newer"))
    with pytest.raises(AssertionError, match="the backup needs protocol 18"):
        command(restored, "restore", "--from", str(tmp_path / "newer"))
    server.release = last_release()
    with pytest.raises(pytest.fail.Exception, match="protocol"):
        server.restart()


async def test_compressed_histories_survive_a_split(tmp_path: pathlib.Path) -> None:
    with make(tmp_path) as cluster:
        last, ids = cluster.nodes[-1], [f"w{n}" for n in range(6)]
        for workflow_id in ids:
            await send(last.address, workflow_id, "cherry", count=100)
        histories = [await checked_history(last.address, workflow_id) for workflow_id in ids]
        for order in ("split", "verify"):
            command(last, order)
        assert [await checked_history(last.address, one) for one in ids] == histories
        last.stop()
        assert not is_plain(last.data, "cherry")
