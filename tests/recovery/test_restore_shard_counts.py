"""A backup of four shards goes into clusters that were founded with fewer and with more."""

from __future__ import annotations

import asyncio
import pathlib

import continuous
import grpc
import pytest
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet
from temporalio import workflow
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.worker import Worker

from cluster_commands import works
from helpers import working
from nodes import PATIENCE
from nodes import cluster as make
from support import harness
from support.polling import eventually
from support.timing import long_case

pytestmark = pytest.mark.everspan

ROUNDS = 12
PEERS = [f"peer-{n}" for n in range(8)]


@workflow.defn
class Repeat:
    """A child."""

    @workflow.run
    async def run(self, word: str) -> str:
        """Returns its word."""
        return word


@workflow.defn
class Peer:
    """Sends numbered words to another, and ends with those that it got."""

    def __init__(self) -> None:
        self.words: list[str] = []
        self.may_send = 0

    @workflow.run
    async def run(self, other: str) -> list[str]:
        """Sends as many as it may."""
        me = workflow.info().workflow_id
        for n in range(ROUNDS):
            await workflow.wait_condition(lambda n=n: self.may_send > n)
            word = f"{me} {n}"
            if n % 2 == 0:
                word = await workflow.execute_child_workflow(Repeat.run, word, id=f"{me}-{n}")
            await workflow.get_external_workflow_handle(other).signal("word", word)
        await workflow.wait_condition(lambda: len(self.words) >= ROUNDS)
        return self.words

    @workflow.signal
    def word(self, word: str) -> None:
        """Keeps a word."""
        self.words.append(word)

    @workflow.signal
    def allow(self, count: int) -> None:
        """Lets it send so many in all."""
        self.may_send = count


def worker(client: Client) -> Worker:
    """Runs both."""
    return working(client, "peers", [Peer, Repeat])


async def allow(client: Client, count: int) -> None:
    """Lets all peers send."""
    await asyncio.gather(*(client.get_workflow_handle(p).signal("allow", count) for p in PEERS))


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """Taken while children start and signals travel."""
    directory = tmp_path_factory.mktemp("source")
    node = harness.process(directory)

    async def take() -> None:
        client = await Client.connect(node.address)
        async with worker(client):
            for n, peer in enumerate(PEERS):
                await client.start_workflow(Peer.run, PEERS[n ^ 1], id=peer, task_queue="peers")
            await allow(client, ROUNDS - 4)
            await asyncio.to_thread(works, node.address, "backup", "--to", f"{directory}/backup")

    with node.killed_afterwards():
        asyncio.run(take())
    return directory / "backup"


async def assert_all_end(client: Client) -> None:
    """Each word arrives once and in order, and lists have each run once."""
    async with worker(client):
        await allow(client, ROUNDS)
        results = asyncio.gather(*(client.get_workflow_handle(peer).result() for peer in PEERS))
        for n, words in enumerate(await asyncio.wait_for(results, 2 * PATIENCE)):
            assert words == [f"{PEERS[n ^ 1]} {k}" for k in range(ROUNDS)]
    statuses = [w.status async for w in client.list_workflows()]
    assert statuses == [WorkflowExecutionStatus.COMPLETED] * (len(PEERS) * (1 + ROUNDS // 2))
    assert (await client.count_workflows()).count == len(statuses)


@pytest.mark.parametrize("count", [1, 16])
async def test_into_a_single_node(backup: pathlib.Path, count: int, tmp_path: pathlib.Path) -> None:
    """It also comes back from a kill, and its own backup fits a third founding."""
    node, third = harness.process(tmp_path, tmp_path / "data"), harness.process(tmp_path)
    node.environment = {"EVERSPAN_SHARDS_COUNT": str(count)}
    third.environment = {"EVERSPAN_SHARDS_COUNT": "3"}
    node.start()
    third.start()
    try:
        works(node.address, "restore", "--from", str(backup))
        works(node.address, "thaw")
        node.restart()
        assert f"{max(count, 4)} shards" in works(node.address, "backup", "--to", f"{tmp_path}/own")
        works(third.address, "restore", "--from", f"{tmp_path}/own")
        works(third.address, "thaw")
        clients = [await Client.connect(one.address) for one in (node, third)]
        await asyncio.gather(*(assert_all_end(client) for client in clients))
    finally:
        for process in (node, third):
            process.kill9()


@pytest.mark.parametrize(("nodes", "count", "is_frozen"), [(3, 2, True), long_case(1, 6, False)])
async def test_into_a_cluster_that_then_splits_and_merges(
    backup: pathlib.Path, nodes: int, count: int, is_frozen: bool, tmp_path: pathlib.Path
) -> None:
    """A frozen one refuses that, and stays frozen when it loses the leader of its meta group."""
    cluster = make(tmp_path, nodes, environment={"EVERSPAN_SHARDS_COUNT": str(count)})
    cluster.shards = count
    with cluster:
        works(cluster.nodes[0].address, "restore", "--from", str(backup))
        if not is_frozen:
            works(cluster.nodes[0].address, "thaw")
        seen = cluster.look()
        assert [shard["slots"] for shard in seen["shards"]] == [4096] * 4 + [0] * (count - 4)
        assert seen["role"] == ("frozen" if is_frozen else "primary")
        if is_frozen:
            assert "frozen: this cluster" in cluster.command("status").stdout
            refused = cluster.command("split", "--shard", "1")
            assert refused.returncode == 1 and "everspan cluster thaw" in refused.stderr
            works(cluster.nodes[1].address, "verify")
            leader = cluster.nodes[seen["meta_leader"] - 1]
            leader.restart()
            assert cluster.look(leader)["role"] == "frozen"
            works(leader.address, "thaw")
        address = cluster.nodes[0].address
        client = await Client.connect(address)
        async with worker(client):
            await allow(client, ROUNDS - 2)
            await asyncio.to_thread(works, address, "split", "--shard", "1")
            await asyncio.to_thread(works, address, "merge", "--shard", "3")
        await assert_all_end(client)


def moves(node: harness.Process) -> bytes:
    """The first of the running moves of slots, encoded. The command refuses a single node."""
    with grpc.insecure_channel(node.address) as channel:
        allow_single_node = b"\x08\x01"
        reply = channel.unary_unary("/everspan.admin.v1.Admin/GetCluster")(allow_single_node)
    fields = UnknownFieldSet(Empty.FromString(reply))
    return next((field.data for field in fields if field.field_number == 6), b"")


async def test_a_split_goes_on_after_the_thaw(tmp_path: pathlib.Path) -> None:
    """A moment has a split that has begun. It is restored, frozen, into a single node."""
    store, names = tmp_path / "store", sorted(f"idle-{n}" for n in range(100))
    store.mkdir()
    with make(tmp_path, 3, environment=continuous.settings(store, interval_ms=50)) as cluster:
        node = cluster.nodes[0]
        client = await Client.connect(node.address)
        await asyncio.gather(*(client.start_workflow("I", id=n, task_queue="q") for n in names))
        before = (await continuous.await_shipped(node))["manifest"]
        await asyncio.to_thread(works, node.address, "split")
        after = (await continuous.await_shipped(node))["manifest"]

    for number in sorted(range(before + 1, after), key=lambda n: abs(2 * n - before - after)):
        with continuous.single(tmp_path / f"at-{number}", {"EVERSPAN_SHARDS_COUNT": "2"}) as new:
            works(new.address, "restore", "--from", str(store), "--at", str(number))
            if not moves(new):
                continue
            client = await Client.connect(new.address)
            listed = [w.id async for w in client.list_workflows()]
            assert len(listed) == len(set(listed)) == (await client.count_workflows()).count > 0
            works(new.address, "thaw")
            await eventually(lambda: not moves(new), "the end of all moves")
            assert sorted([w.id async for w in client.list_workflows()]) == names
            await asyncio.gather(*(client.get_workflow_handle(n).signal("s") for n in names))
            return
    pytest.fail(f"no moment between {before} and {after} has a running split")
