"""Most replicas are lost for good: what is left goes on when an operator says so, and only then."""

from __future__ import annotations

import asyncio
import itertools
import pathlib
import shutil

import pytest
import requests
from families import FAMILY, family
from temporalio.client import Client
from temporalio.common import Priority

from helpers import await_event, kinds, working
from nodes import Node
from nodes import cluster as make
from starts import Load
from support import harness
from support.cluster.admin import recover
from support.concurrency_limits import Limits
from support.polling import until
from support.timing import sized

pytestmark = pytest.mark.everspan

ENVIRONMENT = {"EVERSPAN_CLUSTER_REPLACE_AFTER_MS": "1000"}
KEYS = [f"customer-{n}" for n in range(16)]
# So many that the lost shard has a child of another shard's parent.
FAMILIES = 64


def await_healthy(*nodes: Node) -> None:
    urls = [f"http://{node.http}/{path}" for node in nodes for path in ("quorumz", "primaryz")]

    def failures() -> dict[str, str]:
        answers = {url: requests.get(url, timeout=10) for url in urls}
        return {url: answer.text for url, answer in answers.items() if not answer.ok}

    until(lambda: not failures(), lambda: str(failures()))


async def parents_learn_of_lost_children(client: Client) -> None:
    kept = {run.id async for run in client.list_workflows("TaskQueue = 'families'")}
    parents = {name for name in kept if not name.endswith("-child")}
    childless = {name for name in parents if f"{name}-child" not in kept}
    assert childless
    ended = "CHILD_WORKFLOW_EXECUTION_TERMINATED"
    for name in childless:
        await await_event(client.get_workflow_handle(name), ended)
    for name in parents - childless:
        assert ended not in await kinds(client.get_workflow_handle(name))


async def test_one_of_three_goes_on(tmp_path: pathlib.Path) -> None:
    """Two of three nodes burn down. After the command the third serves what it has, and takes two
    new nodes in, so that all is there thrice again."""
    with make(tmp_path, environment=ENVIRONMENT) as cluster:
        one, two, three = cluster.nodes
        load = Load([await Client.connect(node.address) for node in cluster.nodes])
        async with load.running():
            await asyncio.to_thread(until, lambda: len(load.started) > 100, "no load")
        for node in (one, two):
            node.kill9()
            shutil.rmtree(node.data)
        done = recover(three, "--left", "3")
        assert done.returncode == 1 and "is in use" in done.stderr, done.stderr
        await asyncio.to_thread(three.stop)
        done = recover(three, "--left", "1,3")
        assert done.returncode == 0 and "there is nothing to do" in done.stdout
        done = recover(three, "--left", "1,2")
        assert done.returncode == 1 and "must include this node" in done.stderr
        done = recover(three, "--left", "3,4", "--accept-loss")
        assert done.returncode == 1 and "names node 4" in done.stderr
        done = recover(three, "--left", "3")
        assert done.returncode == 0, done.stderr
        assert "Nothing was changed" in done.stdout and "shard 4: nodes 1,2,3 vote" in done.stdout
        assert "may lose changes, in all namespaces: 4\n" in done.stdout
        done = recover(three, "--left", "3", "--accept-loss")
        assert done.returncode == 0, done.stderr
        assert "the metadata Raft group: nodes 1,2,3 vote, 3 remain;" in done.stdout
        assert "must never return" in done.stdout
        three.spawn()
        await asyncio.to_thread(three.await_serving)
        cluster.nodes = [three]
        await asyncio.to_thread(cluster.await_leaders)
        await asyncio.to_thread(await_healthy, three)
        client = await Client.connect(three.address)
        query = f"TaskQueue = '{load.queue}'"
        assert (await client.count_workflows(query)).count == len(load.started)
        for _ in range(2):
            await asyncio.to_thread(cluster.add)
        for gone in ("1", "2"):
            assert cluster.command("drain", gone).returncode == 0
        await asyncio.to_thread(cluster.await_settled, {3: 4, 4: 4, 5: 4})
        for gone in ("1", "2"):
            done = cluster.command("remove-node", gone)
            assert done.returncode == 0, done.stderr
        await load.finish(client)
        # It bears the loss of one again.
        await asyncio.to_thread(cluster.await_meta_voters, 3, 4, 5)
        three.kill9()
        client = await Client.connect(cluster.nodes[1].address)
        await asyncio.to_thread(cluster.nodes[1].await_serving)
        assert (await client.count_workflows(query)).count == len(load.started)


def test_learners_learn_the_recovered_voters(tmp_path: pathlib.Path) -> None:
    """Nodes 4 and 5 have no vote, and node 5 is away during the recovery."""
    with make(tmp_path) as cluster:
        one, *lost = cluster.nodes
        four, five = cluster.add(), cluster.add()
        assert cluster.command("set-nodes", "1,2,3").returncode == 0
        cluster.await_meta_voters(1, 2, 3)
        for node in (five, four, *lost, one):
            node.kill9()
        for node in (one, four):
            done = recover(node, "--left", "1,4", "--accept-loss")
            assert done.returncode == 0, done.stderr
        cluster.nodes = [one]
        for learner in (four, five):
            cluster.nodes.append(learner)
            cluster.start()
            cluster.await_meta_voters(1)
            await_healthy(*cluster.nodes)
        done = cluster.command("set-nodes", "1,4,5")
        assert done.returncode == 0, done.stderr
        cluster.await_meta_voters(1, 4, 5)
        cluster.await_settled({1: 4, 4: 4, 5: 4})
        one.kill9()
        until(lambda: cluster.look()["meta_leader"] in (4, 5), four.tail)
        cluster.await_leaders()
        await_healthy(four, five)


def test_a_learner_gives_up_what_the_recovered_voter_lacks(tmp_path: pathlib.Path) -> None:
    """Node 4 has no vote in the meta group, but the last replica of a shard."""

    def register(node: Node, name: str) -> None:
        url = f"http://{node.http}/api/v1/namespaces"
        body = {"namespace": name, "workflowExecutionRetentionPeriod": "86400s"}
        until(lambda: requests.post(url, json=body, timeout=30).status_code in (200, 409), name)

    def namespaces(node: Node) -> set[str]:
        found = requests.get(f"http://{node.http}/api/v1/namespaces", timeout=30).json()
        return {namespace["namespaceInfo"]["name"] for namespace in found["namespaces"]}

    with make(tmp_path, count=4) as cluster:
        one, two, three, four = cluster.nodes
        cluster.await_meta_voters(1, 2, 3)
        cluster.await_settled({1: 3, 2: 3, 3: 3, 4: 3})
        kept = namespaces(one)
        one.kill9()
        for number in range(20):
            register(four, f"lost-{number}")
        for node in (two, three, four):
            node.kill9()
        cluster.nodes = [one, four]
        for node in cluster.nodes:
            done = recover(node, "--left", "1,4", "--accept-loss")
            assert done.returncode == 0, done.stderr
        for node in cluster.nodes:
            node.spawn()
        until(
            lambda: "the process is exiting so that its supervisor restarts it" in four.messages(),
            four.tail,
        )
        until(four.is_ready, four.tail)
        register(one, "new")
        cluster.await_leaders()
        await_healthy(one, four)
        until(lambda: namespaces(four) == kept | {"new"}, four.tail)
        for _ in range(sized(0, 1)):
            four.kill9()
            cluster.start()
            assert namespaces(four) == namespaces(one)


async def test_a_shard_without_any_replica_begins_anew(tmp_path: pathlib.Path) -> None:
    """Three of four nodes burn down, and with them all that one shard had. It begins anew when an
    operator says so, and the cluster is whole again, also after the loss of another node."""
    with make(tmp_path, count=4, environment=ENVIRONMENT) as cluster:
        *lost, left = cluster.nodes
        load = Load([await Client.connect(node.address) for node in cluster.nodes])
        async with load.running():
            await asyncio.to_thread(until, lambda: len(load.started) > 100, "no load")
        # Each key has one holder and one waiter. The lost shard has some, and some gates.
        scope = {"workflow_type": "Limited", "by_fairness_key": True}
        limits = Limits(left.http)
        numbers = [await asyncio.to_thread(limits.set, 1, **scope)]
        client = await Client.connect(left.address)
        for key, name in itertools.product(KEYS, "ab"):
            priority = Priority(fairness_key=key)
            await client.start_workflow("Limited", id=key + name, task_queue="q", priority=priority)
        for key in KEYS:
            await asyncio.to_thread(limits.await_gate, 1, 1, key, **scope)
        async with working(client, "families", FAMILY):
            await asyncio.gather(
                *(family(client, f"family-{n}", "families") for n in range(FAMILIES))
            )
        # Where a node was slow to start, shards have moved since: which one is lost is to be seen.
        await asyncio.to_thread(cluster.await_settled, {1: 3, 2: 3, 3: 3, 4: 3})
        shards = cluster.look()["shards"]
        [gone_shard] = [str(shard["id"]) for shard in shards if 4 not in shard["wanted"]]
        other_shard = "2" if gone_shard == "1" else "1"
        for node in lost:
            node.kill9()
            shutil.rmtree(node.data)
        await asyncio.to_thread(left.stop)
        done = recover(left, "--left", "4", "--accept-loss")
        assert done.returncode == 0, done.stderr
        left.spawn()
        await asyncio.to_thread(left.await_serving)
        cluster.nodes = [left]

        def refused(*arguments: str) -> str:
            done = cluster.command("renew", *arguments)
            assert done.returncode == 1
            return done.stderr

        led = {str(shard["id"]): shard["leader"] for shard in cluster.look()["shards"]}
        assert led == {shard: 0 if shard == gone_shard else 4 for shard in "1234"}
        marker = left.data / "recovered"
        await asyncio.to_thread(until, lambda: not marker.exists(), "nothing counts again")
        numbers += [int(limits.call("ListConcurrencyLimits")["limits"][0]["number"])]
        lost_nodes = ("--lost", "1,2,3")
        assert "--accept-loss" in refused(gone_shard, *lost_nodes)
        has_one = refused(other_shard, *lost_nodes, "--accept-loss")
        assert f"has a replica of shard {other_shard}" in has_one
        assert "with 4096 of the 16384 hash slots" in has_one
        assert "drain it first" in refused(gone_shard, *lost_nodes, "--accept-loss")
        for gone in ("1", "2", "3"):
            assert cluster.command("drain", gone, "--no-wait").returncode == 0
        assert "but --lost names" in refused(gone_shard, "--lost", "1,2", "--accept-loss")
        done = cluster.command("renew", gone_shard, *lost_nodes, "--accept-loss")
        assert done.returncode == 0, done.stderr
        await asyncio.to_thread(cluster.await_leaders)
        client = await Client.connect(left.address)

        def is_verified() -> bool:
            backup = left.data.with_name("backup")
            shutil.rmtree(backup, ignore_errors=True)
            assert cluster.command("backup", "--to", str(backup)).returncode == 0
            done = harness.run_everspan("backup", "verify", "--from", backup)
            assert done.returncode == 0, done.stderr
            return "compared no messages" not in done.stdout

        await asyncio.to_thread(until, is_verified, "the shards do not settle their loss")
        old = (await client.count_workflows(f"TaskQueue = '{load.queue}'")).count
        assert 0 < old < len(load.started)
        numbers += [await asyncio.to_thread(limits.set, 1, **scope)]
        assert numbers == [1, 1002, 1003]
        kept = [run.id[:-1] async for run in client.list_workflows("WorkflowType = 'Limited'")]
        for key in KEYS:
            holders = min(kept.count(key), 1)
            waiters = kept.count(key) - holders
            await asyncio.to_thread(limits.await_gate, holders, waiters, key, **scope)
        await parents_learn_of_lost_children(client)
        new = Load([client])
        async with new.running():
            await asyncio.to_thread(until, lambda: len(new.started) > 50, "no load")
        for _ in range(2):
            await asyncio.to_thread(cluster.add)
        await asyncio.to_thread(cluster.await_settled, {4: 4, 5: 4, 6: 4})
        for gone in ("1", "2", "3"):
            done = cluster.command("remove-node", gone)
            assert done.returncode == 0, done.stderr
        await asyncio.to_thread(cluster.await_meta_voters, 4, 5, 6)
        left.kill9()
        await asyncio.to_thread(cluster.await_leaders)
        await new.finish(await Client.connect(cluster.nodes[1].address))
        left.spawn()
        await asyncio.to_thread(left.await_serving)
        await asyncio.to_thread(cluster.await_settled, {4: 4, 5: 4, 6: 4})
