"""Context that a run repeats is stored once, and every way out returns the same bytes."""

from __future__ import annotations

import pathlib
import random

import pytest
from raw_worker import RawWorker
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.workflowservice.v1 import GetWorkflowExecutionHistoryReverseRequest
from temporalio.client import Client

from nodes import cluster as make
from support import conversations
from support.cluster.admin import run
from support.conversations import cli, words
from support.harness import process, run_everspan
from support.timing import sized

pytestmark = pytest.mark.everspan


async def events(client: Client, name: str, run_id: str | None = None) -> list[HistoryEvent]:
    return list((await client.get_workflow_handle(name, run_id=run_id).fetch_history()).events)


async def reversed_events(client: Client, name: str) -> list[HistoryEvent]:
    request = GetWorkflowExecutionHistoryReverseRequest(namespace="default", maximum_page_size=7)
    request.execution.workflow_id = name
    found: list[HistoryEvent] = []
    while True:
        page = await client.workflow_service.get_workflow_execution_history_reverse(request)
        found += page.history.events
        if not page.next_page_token:
            return found
        request.next_page_token = page.next_page_token


async def converse(client: Client, name: str, seed: int) -> None:
    """Two conversations that grow, slide and restart, among tool results and signals."""
    rng, worker = random.Random(seed), RawWorker(client, name)
    texts = [words(seed + n, rng.randrange(1_000, 60_000)) for n in range(2)]
    handle, inputs = await worker.start(), []
    for _ in range(sized(25, 150)):
        commands = []
        for n in rng.sample(range(2), rng.choice([1, 1, 2])):
            kept = rng.choice([texts[n]] * 8 + [texts[n][5_000:], ""])
            texts[n] = kept + words(rng.getrandbits(30), rng.randrange(10, 9_000))
            inputs.append(texts[n].encode())
            payloads = {"payloads": [{"data": inputs[-1]}]}
            commands.append(worker.activity(str(len(inputs)), input=payloads))
        await worker.decide(*commands)
        for _ in commands:
            size = rng.choice([10, 30_000])
            data = rng.choice([rng.randbytes(size), words(rng.getrandbits(30), size).encode()])
            token = await worker.take_activity()
            result = {"payloads": [{"data": data}]}
            await worker.call("RespondActivityTaskCompleted", task_token=token, result=result)
        for _ in range(rng.choice([0, 0, 12])):
            await handle.signal("word", "a")
    scheduled = (e.activity_task_scheduled_event_attributes for e in await events(client, name))
    assert [a.input.payloads[0].data for a in scheduled if a.activity_id] == inputs


async def test_every_copy_has_the_same_events(tmp_path: pathlib.Path) -> None:
    names = {f"agent-{seed}": seed for seed in range(sized(4, 12))}
    for folder in ("restored", "imported"):
        (tmp_path / folder).mkdir()
    with make(tmp_path) as cluster:
        node = cluster.nodes[0]
        client, expected = await Client.connect(node.address), {}
        for name, seed in names.items():
            await converse(client, name, seed)
            before = await events(client, name)
            tasks = [
                e.event_id for e in before if e.HasField("workflow_task_completed_event_attributes")
            ]
            point = random.Random(seed).choice(tasks[len(tasks) // 2 :])
            await RawWorker(client, name).reset(point)
            await client.get_workflow_handle(name).terminate()
            expected[name] = await events(client, name)
            assert expected[name][: point - 1] == before[: point - 1]
            assert await reversed_events(client, name) == expected[name][::-1]

        async def check(address: str) -> None:
            reader = await Client.connect(address)
            for name in names:
                assert await events(reader, name) == expected[name], name

        run(cluster, "split")
        await check(cluster.nodes[1].address)
        run(cluster, "verify")
        run(cluster, "backup", "--to", str(tmp_path / "all.backup"))
        with process(tmp_path / "imported") as imported:
            run_everspan("import", "--from", node.address, "--to", imported.address, check=True)
            await check(imported.address)
    with process(tmp_path / "restored") as restored:
        cli(restored, "cluster", "restore", "--from", tmp_path / "all.backup")
        cli(restored, "cluster", "promote")
        await check(restored.address)


async def test_a_conversation_takes_a_twentieth_of_its_size(tmp_path: pathlib.Path) -> None:
    with process(tmp_path, tmp_path / "data") as server:
        client = await Client.connect(server.address)
        async with conversations.worker(client, []):
            handle = await conversations.start(client, "agent", 75, 400_000, 5_000)
            await handle.result()
        size = (await handle.describe()).raw_info.history_size_bytes
        assert size > 40_000_000
        cli(server, "cluster", "backup", "--to", tmp_path / "all.backup")
        assert (tmp_path / "all.backup").stat().st_size < size / 20
        server.stop()
        assert (tmp_path / "data/store/rows.db").stat().st_size < size / 20
