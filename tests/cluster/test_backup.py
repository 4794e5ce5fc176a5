"""A backup of what runs is one moment of it, and goes on elsewhere."""

from __future__ import annotations

import asyncio
import json
import os
import pathlib
import uuid

import pytest
from temporalio import workflow
from temporalio.api.common.v1 import Payload, Payloads
from temporalio.api.enums.v1 import CommandType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    PollWorkflowTaskQueueRequest,
    RespondWorkflowTaskCompletedRequest,
)
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.worker import Worker

from cluster_commands import everspan, works
from helpers import working
from nodes import PATIENCE
from nodes import cluster as make
from starts import Load
from support import harness
from support.polling import until

pytestmark = pytest.mark.everspan

# What each sends to another, one message after the other.
ROUNDS = 60


@workflow.defn
class Echo:
    """A child."""

    @workflow.run
    async def run(self, word: str) -> str:
        """Says it a moment later."""
        await workflow.sleep(0.05)
        return word


@workflow.defn
class Player:
    """Sends numbered words to another, and ends with those that it was sent."""

    def __init__(self) -> None:
        self.words: list[str] = []
        self.may_go = False

    @workflow.run
    async def run(self, peer: str) -> list[str]:
        """Plays, once both are there."""
        me = workflow.info().workflow_id
        await workflow.wait_condition(lambda: self.may_go)
        for n in range(ROUNDS):
            word = f"{me} {n}"
            if n % 6 == 0:
                said = await workflow.execute_child_workflow(Echo.run, word, id=f"{me}-{n}")
                assert said == word
            if n % 6 == 3:
                await workflow.sleep(0.1)
            await workflow.get_external_workflow_handle(peer).signal("note", word)
        await workflow.wait_condition(lambda: len(self.words) >= ROUNDS)
        return self.words

    @workflow.signal
    def note(self, word: str) -> None:
        """Keeps a word."""
        self.words.append(word)

    @workflow.signal
    def go(self) -> None:
        """Lets it play."""
        self.may_go = True


def worker(client: Client, queue: str) -> Worker:
    """Plays."""
    return working(client, queue, [Player, Echo])


@pytest.mark.alone
async def test_a_cluster_goes_on_elsewhere(tmp_path: pathlib.Path) -> None:
    """Three nodes are backed up while workflows of all shards send each other messages and others
    start. All are killed. A new cluster takes the backup: each start acknowledged before it is
    there, and each message takes effect once."""
    backup = tmp_path / "backup"
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old = make(tmp_path / "old")
    old.start()
    queue, players = f"queue-{uuid.uuid4()}", [f"player-{n}" for n in range(16)]
    try:
        clients = [await Client.connect(node.address) for node in old.nodes]
        load = Load(clients)
        # Slots that moved are in a backup, too.
        await asyncio.to_thread(works, old.nodes[0].address, "split", "--shard", "2")
        async with worker(clients[0], queue), load.running():
            handles = [
                await clients[0].start_workflow(
                    Player.run, players[n ^ 1], id=player, task_queue=queue
                )
                for n, player in enumerate(players)
            ]
            await asyncio.gather(*(handle.signal(Player.go) for handle in handles))
            await asyncio.to_thread(until, lambda: len(load.started) > 40, "no load")
            acknowledged = list(load.started)
            address = old.nodes[1].address
            said = await asyncio.to_thread(works, address, "backup", "--to", str(backup))
            assert "5 shards" in said
            assert load.slowest < 5
            states = [(await handle.describe()).status for handle in handles]
            assert WorkflowExecutionStatus.RUNNING in states, "it was to be in the middle"
        identity = old.look()["id"]
    finally:
        old.stop()

    with make(tmp_path / "new") as new:
        address = new.nodes[2].address
        said = await asyncio.to_thread(works, address, "restore", "--from", str(backup))
        assert said.startswith("restored: ") and "everspan cluster promote" in said
        await asyncio.to_thread(works, address, "promote")
        assert new.look()["id"] != identity
        client = await Client.connect(new.nodes[0].address)
        async with worker(client, queue):
            results = (client.get_workflow_handle(player).result() for player in players)
            words = await asyncio.wait_for(asyncio.gather(*results), 5 * PATIENCE)
        for n, found in enumerate(words):
            assert found == [f"{players[n ^ 1]} {k}" for k in range(ROUNDS)]
        listed = {w.id async for w in client.list_workflows(f"TaskQueue = '{load.queue}'")}
        assert listed >= set(acknowledged)
        said = await asyncio.to_thread(works, address, "verify")
        assert said.count("the same on 1,2,3\n") == 5, said
        # Like any cluster it comes back, and has what it was given once.
        for node in new.nodes:
            node.kill9()
        new.shards = 5
        new.start()
        said = await asyncio.to_thread(works, address, "restore", "--from", str(backup))
        assert said.startswith("had already been restored here: ")
        load.started = sorted(listed)
        await load.finish(client)


async def leave_large_row(client: Client) -> None:
    """The events that follow from one workflow task are one row, with the signals that came
    meanwhile. It is larger than any message that a client may send."""
    data = Payloads(payloads=[Payload(data=os.urandom(1_900_000))])
    await client.start_workflow("Later", id="large", task_queue="large")
    poll = PollWorkflowTaskQueueRequest(namespace="default", task_queue=TaskQueue(name="large"))
    task = await client.workflow_service.poll_workflow_task_queue(poll)
    await client.get_workflow_handle("large").signal("data", os.urandom(1_500_000))
    done = RespondWorkflowTaskCompletedRequest(namespace="default", task_token=task.task_token)
    for name in ("one", "two"):
        command = done.commands.add(command_type=CommandType.COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK)
        activity = command.schedule_activity_task_command_attributes
        activity.activity_id = activity.activity_type.name = name
        activity.task_queue.name = "large"
        activity.start_to_close_timeout.FromSeconds(9)
        activity.input.CopyFrom(data)
    await client.workflow_service.respond_workflow_task_completed(done)


async def test_a_single_node(tmp_path: pathlib.Path) -> None:
    """A node that is its own cluster has backups as well; what is damaged, and where something is
    already, is refused."""
    backup = tmp_path / "backup"
    node, other = harness.process(tmp_path), harness.process(tmp_path)
    for process in (node, other):
        process.start()
    try:
        client = await Client.connect(node.address)
        for n in range(20):
            await client.start_workflow("Later", n, id=f"later-{n}", task_queue="queue")
        await leave_large_row(client)
        info = json.loads(works(node.address, "backup", "--to", str(backup), "--json"))
        assert info["shards"] == 4
        done = everspan(node.address, "backup", "--to", str(backup))
        assert done.returncode == 1 and "exists" in done.stderr
        done = everspan(node.address, "backup", "--to", backup.as_uri())
        assert done.returncode == 2 and "not a URL" in done.stderr
        done = harness.run_everspan("export", "--address", node.address, backup.as_uri())
        assert done.returncode == 2 and "not a URL" in done.stderr
        done = everspan(node.address, "restore", "--from", str(backup))
        assert done.returncode == 1 and "into a new cluster only" in done.stderr

        part = backup / "shard-3"
        whole = part.read_bytes()
        part.write_bytes(whole[:20] + bytes([whole[20] ^ 1]) + whole[21:])
        for arguments in (["--check"], []):
            done = everspan(other.address, "restore", "--from", str(backup), *arguments)
            assert done.returncode == 1 and "is damaged: shard-3: at byte 0" in done.stderr
        part.write_bytes(whole)
        assert "4 shards" in works("nowhere:1", "restore", "--check", "--from", str(backup))

        works(other.address, "restore", "--from", str(backup))
        works(other.address, "promote")
        client = await Client.connect(other.address)
        assert (await client.count_workflows("TaskQueue = 'queue'")).count == 20
        history = await client.get_workflow_handle("large").fetch_history()
        assert sum(event.ByteSize() for event in history.events) > 5_000_000
        await client.start_workflow("Later", 0, id="another", task_queue="queue")
    finally:
        for process in (node, other):
            process.kill9()
