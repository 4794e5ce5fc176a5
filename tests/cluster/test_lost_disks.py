"""Nodes that return with an empty disk, a damaged log or an older copy, and unchanged settings."""

from __future__ import annotations

import json
import pathlib
import re
import secrets
import shutil
from collections.abc import Iterator

import pytest
import requests

from nodes import Cluster, Node, make_node
from nodes import cluster as make
from support import harness
from support.cluster.admin import recover
from support.cluster.disk_faults import assert_kept, damage, empty, register, start_some, url
from support.polling import becomes, until

pytestmark = pytest.mark.everspan

NO_MAJORITY = "waiting for a majority of nodes with their data"
LOST = "this node has lost its log, and asks to rejoin the cluster"


@pytest.fixture
def own(tmp_path: pathlib.Path) -> Iterator[Cluster]:
    """A cluster whose logs soon drop entries, so that new replicas must copy rows."""
    with make(tmp_path, environment={"EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "200"}) as cluster:
        yield cluster


def incarnation(node: Node) -> int:
    return json.loads((node.data / "everspan.json").read_text()).get("incarnation", 0)


def heals(node: Node, number: int = 1) -> None:
    if not node.running:
        node.spawn()
    until(node.is_ready, node.tail)
    assert incarnation(node) == number, node.tail()


def snapshot(node: Node) -> pathlib.Path:
    """A copy from the running process, which no count of starts could tell from the original."""
    node.pause()
    copy = shutil.copytree(node.data, node.data.with_suffix(".older"))
    node.go_on()
    return copy


def test_all_disks_are_lost_one_after_the_other(own: Cluster) -> None:
    """Each as soon as the node before is ready. New shards then have only new incarnations."""
    one, two, three = own.nodes
    ids = start_some(one)
    empty(one)
    heals(one)
    assert not (one.data / "set-aside").exists()

    two.kill9()
    file = max((two.data / "log").glob("*.raftlog"))
    content = bytearray(file.read_bytes())
    content[len(content.rstrip(b"\0")) // 2] ^= 0x10
    file.write_bytes(content)
    heals(two)
    assert (two.data / "set-aside/1/log" / file.name).read_bytes() == content

    older = snapshot(three)
    ids += start_some(one)
    empty(three)
    older.rename(three.data)
    heals(three)
    assert "the log is an older copy" in three.log.read_text()

    split = own.command("split", "--shard", "1")
    assert split.returncode == 0, split.stderr
    own.await_settled({1: 5, 2: 5, 3: 5})
    one.kill9()
    assert_kept(three, ids)


def test_a_damaged_identity_is_restored(tmp_path: pathlib.Path) -> None:
    """That needs no majority. Another node's directory and a newer format stay refused."""
    with make(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        ids = start_some(node)
        own, spare = node.data / "everspan.json", node.data / "everspan.spare"
        text = own.read_text()
        flipped = text.replace('"shards": 4', '"shards": 5')
        for file, content in [(spare, "\0\0"), (own, None), (own, "{"), (own, flipped)]:
            file.unlink()
            if content:
                file.write_text(content)
            node.restart()
            assert (own.read_text(), spare.read_text()) == (text, text * 2)
        assert (node.data / "everspan.json.damaged").read_text() == flipped
        assert_kept(node, ids)
        node.kill9()
        other = cluster.new_node()
        other.environment = {"EVERSPAN_NODE_DATA_DIR": str(node.data)}
        for who, content, words in [
            (other, "{", "belongs to"),
            (node, '{"format": 9}', "format 9"),
        ]:
            own.write_text(content)
            who.spawn()
            assert who.ends() == 1 and words in who.tail()
            assert own.read_text() == content
        shutil.rmtree(node.data)
        node.data.mkdir()
        spare.write_text(text * 2)
        node.start()
        assert json.loads(own.read_text())["node_id"] != json.loads(text)["node_id"]
        assert spare.read_text() == own.read_text() * 2


@pytest.mark.long
def test_a_replaced_disk_or_a_missing_log_is_not_used(own: Cluster) -> None:
    one, two, three = own.nodes
    ids = start_some(one)
    two.stop()
    first = two.data.rename(two.data.with_suffix(".first"))
    heals(two)
    empty(two)
    first.rename(two.data)
    heals(two, 2)
    own.stop()
    shutil.rmtree(two.data / "log")
    own.start()
    heals(two, 3)
    one.kill9()
    assert_kept(three, ids)


@pytest.mark.parametrize("asks", [False, pytest.param(True, marks=pytest.mark.long)])
def test_an_older_copy_makes_no_majority_with_a_node_that_lags(own: Cluster, asks: bool) -> None:
    """Only node 1 has the last starts. Node 2 remembers what that told it, also without it."""
    one, two, three = own.nodes
    older = snapshot(two)
    three.kill9()
    ids = start_some(one)
    empty(two)
    older.rename(two.data)
    two.spawn()
    until(lambda: LOST in two.messages(), two.tail)
    own.stop()
    assert "Leave this node out" in recover(two, "--left", "2,3", "--accept-loss").stderr
    two.spawn()
    three.spawn()
    until(lambda: two.messages().count(LOST) == 2, two.tail)
    until(lambda: "start them" in own.command("status", node=two).stderr, two.tail)
    advice = "start the nodes that are down"
    until(lambda: advice in own.command("status", node=three).stdout, three.tail)
    for node in (two, three):
        assert requests.get(f"http://{node.http}/quorumz", timeout=30).status_code == 503
    if asks:
        assert requests.get(url(three, ids[0]), timeout=90).status_code == 503
    assert incarnation(two) == 0 and not (two.data / "set-aside").exists()
    one.spawn()
    heals(two)
    one.kill9()
    assert_kept(three, ids)


@pytest.mark.long
def test_an_older_copy_is_noticed_after_further_writes_and_a_restart(own: Cluster) -> None:
    one, two, three = own.nodes
    three.kill9()
    older = snapshot(one)
    start_some(two)
    two.kill9()
    empty(one)
    older.rename(one.data)
    three.spawn()
    heals(one, 0)
    for _ in range(4):
        start_some(one)
    own.stop()
    one.spawn()
    two.spawn()
    until(lambda: "the log is an older copy" in one.log.read_text(), one.tail)


@pytest.mark.long
def test_diverged_replicas_say_so_and_one_history_can_be_kept(own: Cluster) -> None:
    one, two, three = own.nodes
    own.await_settled({1: 4, 2: 4, 3: 4})
    three.kill9()
    older = snapshot(one)
    ids = start_some(two)
    two.kill9()
    empty(one)
    older.rename(one.data)
    three.spawn()
    heals(one, 0)
    two.spawn()
    until(lambda: "the replicas have diverged" in two.log.read_text(), two.tail)
    assert not two.is_ready()
    two.kill9()
    empty(one)
    empty(three)
    assert "replicas-have-diverged" in recover(two, "--left", "2,3").stdout
    done = recover(two, "--left", "2", "--accept-loss")
    assert done.returncode == 0, done.stderr
    two.spawn()
    three.spawn()
    heals(one)
    heals(three)
    assert_kept(three, ids)


@pytest.mark.long
def test_histories_with_the_same_terms_do_not_mix(own: Cluster) -> None:
    """Both begin with an election from the same state."""
    one, two, three = own.nodes
    own.await_settled({1: 4, 2: 4, 3: 4})
    for node in own.nodes:
        node.kill9()
    older = shutil.copytree(one.data, one.data.with_suffix(".older"))
    for node in (two, three):
        node.spawn()
        heals(one, 0)
        start_some(one)
        start_some(one)
        node.kill9()
        empty(one)
        shutil.copytree(older, one.data)
    two.spawn()
    three.spawn()

    def stopped_shards() -> set[str]:
        logs = two.log.read_text() + three.log.read_text()
        return set(re.findall(r"group ([1-4]): the replicas have diverged", logs))

    becomes(stopped_shards, set("1234"))
    assert not (two.is_ready() and three.is_ready())


@pytest.mark.parametrize("reminders", [1, pytest.param(5, marks=pytest.mark.long)])
def test_two_empty_disks_make_no_empty_cluster(own: Cluster, reminders: int) -> None:
    """Neither without the third node nor beside it. The last resort is then one command."""
    one, two, three = own.nodes
    founded = own.look()["id"]
    empty(three)
    ids = start_some(one)
    empty(two)
    one.kill9()
    for node in (two, three):
        node.log.write_text("")
        node.spawn()
    waits = "waiting for all initial members of the cluster"
    until(lambda: all(n.messages().count(waits) >= reminders for n in (two, three)), two.tail)
    one.spawn()
    until(lambda: NO_MAJORITY in two.messages(), two.tail)
    assert "everspan recover" in two.tail()
    until(lambda: "everspan recover" in own.command("status", node=one).stdout, one.tail)
    assert not any(n.is_ready() or (n.data / "everspan.joined").exists() for n in (two, three))
    one.kill9()
    done = recover(one, "--left", "1", "--accept-loss")
    assert done.returncode == 0, done.stderr
    one.spawn()
    heals(two)
    heals(three)
    own.await_settled({1: 4, 2: 4, 3: 4})
    own.await_meta_voters(1, 2, 3)
    one.kill9()
    assert_kept(two, ids)
    assert own.look(two)["id"] == founded


@pytest.mark.long
def test_a_second_process_does_not_displace_a_node(own: Cluster, tmp_path: pathlib.Path) -> None:
    twin = elsewhere(own, tmp_path / "twin")
    twin.spawn()
    try:
        assert twin.ends() == 1 and "another process runs as node 2" in twin.tail()
        own.nodes[1].kill9()
        until(lambda: not any(own.look(n)["nodes"][1]["is_there"] for n in own.running), "there")
        twin.spawn()
        until(lambda: "node 2 may return at" in twin.tail(), twin.tail)
    finally:
        if twin.running:
            twin.kill9()
    heals(own.nodes[1], 0)


def elsewhere(own: Cluster, directory: pathlib.Path) -> Node:
    """Node 2 with another address and directory."""
    directory.mkdir()
    address = f"127.0.0.1:{harness.free_port()}"
    return make_node(directory, 2, address, own.founders | {2: address}, None, None, own.network)


def test_a_moved_node_without_a_majority_says_so(own: Cluster) -> None:
    for node in own.nodes:
        node.kill9()
    moved = elsewhere(own, own.directory / "moved")
    own.nodes[1].data.rename(moved.data)
    own.nodes[1] = moved
    moved.spawn()
    until(lambda: "has moved" in own.command("status", node=moved).stderr, moved.tail)
    own.start()


@pytest.mark.parametrize("has_data", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_founder_returns_at_another_address(own: Cluster, has_data: bool) -> None:
    """The other nodes keep their settings, even over a restart."""
    one, two, three = own.nodes
    ids = start_some(one)
    two.kill9()
    until(lambda: "node 2 did not respond" in own.command("set-nodes", "1,2,3").stderr, one.tail)
    moved = own.nodes[1] = elsewhere(own, own.directory / "moved")
    if has_data:
        two.data.rename(moved.data)
    else:
        becomes(lambda: own.command("drain", "2", "--no-wait").stderr, "")
    heals(moved, 0 if has_data else 1)
    if has_data:
        three.kill9()
        heals(three, 0)
        becomes(lambda: own.command("set-nodes", "1,2,3").stderr, "")
        becomes(lambda: three.metric("everspan_relayed_links"), 0)
    one.kill9()
    if not has_data:
        three.kill9()
        heals(three, 0)
    assert_kept(three, ids)


@pytest.mark.long
def test_a_clone_says_that_its_number_is_taken(own: Cluster) -> None:
    """With or without data, and whichever address it announces."""
    two = own.nodes[1]
    copy = snapshot(two)
    clones = [elsewhere(own, own.directory / f"clone-{n}") for n in range(3)]
    for clone in clones[:2]:
        shutil.copytree(copy, clone.data)
    for clone in clones[1:]:
        founders = ",".join(f"{n}={address}" for n, address in own.founders.items())
        clone.environment = {"EVERSPAN_CLUSTER_NODES": founders}
    own.nodes += clones
    for clone in clones:
        clone.spawn()
    for clone in clones:
        assert clone.ends() == 1 and "another process runs as node 2" in clone.tail()
        assert "everspan recover" not in clone.log.read_text()
    heals(two, 0)
    assert own.look()["nodes"][1]["address"] == own.founders[2]


@pytest.mark.long
def test_restarts_do_not_prolong_the_wait_for_a_lost_node(own: Cluster) -> None:
    """Neither remaining process has ever heard from it."""
    one, two, three = own.nodes

    def silence(node: Node) -> int:
        return own.look(node)["nodes"][2].get("silent_seconds") or 0

    three.kill9()
    until(lambda: silence(one) >= 20, one.tail)
    for node in (one, two):
        node.kill9()
        node.environment = {"EVERSPAN_CLUSTER_REPLACE_AFTER_MS": "20000"}
        heals(node, 0)
        assert until(lambda n=node: silence(n), node.tail) >= 20
    until(lambda: "lost nodes" in one.messages() + two.messages(), one.tail, timeout=10)


def test_an_empty_node_with_fewer_founders_creates_no_cluster(own: Cluster) -> None:
    one = own.nodes[0]
    ids, usual = start_some(one), one.environment
    empty(one)
    [address] = re.findall(r'"(1=[^"]+)"', one.config.read_text())
    one.environment = usual | {"EVERSPAN_CLUSTER_NODES": address}
    one.spawn()
    until(lambda: "with this name is contacting this node" in one.tail(), one.tail)
    one.kill9()
    one.environment = usual
    heals(one)
    assert_kept(one, ids)


@pytest.mark.long
def test_the_only_founder_returns_to_the_cluster_that_has_grown(tmp_path: pathlib.Path) -> None:
    with make(tmp_path, 1) as cluster:
        one, two, three = cluster.nodes[0], cluster.add(), cluster.add()
        cluster.await_settled({1: 4, 2: 4, 3: 4})
        cluster.await_meta_voters(1, 2, 3)
        ids = start_some(one)
        empty(one)
        heals(one)
        two.kill9()
        assert_kept(three, ids)
        cluster.stop()
        shutil.rmtree(one.data)
        one.log.write_text("")
        one.environment = {"EVERSPAN_CLUSTER_SEEDS": f"2=127.0.0.1:{harness.free_port()}"}
        one.spawn()
        until(lambda: one.tail().count("waiting for all initial members") == 2, one.tail)


@pytest.mark.long
def test_unmounted_disks_stay_valid_while_a_shard_needs_them(tmp_path: pathlib.Path) -> None:
    """The meta group keeps its majority."""
    with make(tmp_path, 5) as cluster:
        cluster.await_settled({})
        ids = start_some(cluster.nodes[0])
        both = [cluster.nodes[n - 1] for n in cluster.look()["shards"][0]["voters"][:2]]
        for node in both:
            node.kill9()
        for node in both:
            node.data.rename(node.data.with_suffix(".unmounted"))
            node.spawn()
        until(lambda: all("has no majority without" in n.tail() for n in both), both[0].tail)
        for node in both:
            empty(node)
            node.data.with_suffix(".unmounted").rename(node.data)
        for node in both:
            heals(node, 0)
        assert_kept(both[0], ids)


@pytest.mark.parametrize("how", [[], ["--lose"]], ids=["flipped", "missing"])
def test_the_patrol_repairs_rows_that_no_call_reads(own: Cluster, how: list[str]) -> None:
    one, two, _ = own.nodes
    body = {"workflowType": {"name": "Kept"}, "taskQueue": {"name": "nobody"}, "input": ["rotten"]}
    requests.post(url(one, "unread"), json=body, timeout=30).raise_for_status()
    requests.post(url(one, "unread") + "/terminate", json={}, timeout=30).raise_for_status()
    two.stop()
    assert damage(two, "rotten", *how) > 0
    two.environment = {"EVERSPAN_STORAGE_PATROL_INTERVAL_MS": "100"}
    two.spawn()
    until(lambda: "all damaged records are repaired" in two.messages(), two.tail)
    becomes(lambda: own.command("verify").returncode, 0)


async def test_the_patrol_reports_what_it_cannot_repair(own: Cluster) -> None:
    """A row of the meta group, and one of a shard of which only two replicas run."""
    one, two, three = own.nodes
    warnings = {
        "replicas of the metadata Raft group differ",
        "replicas differ, and no majority of them agrees",
    }
    body = {"workflowType": {"name": "Kept"}, "taskQueue": {"name": "nobody"}, "input": ["rotten"]}
    requests.post(url(one, "unread"), json=body, timeout=30).raise_for_status()
    requests.post(url(one, "unread") + "/terminate", json={}, timeout=30).raise_for_status()
    await register(two, "rotten")
    one.kill9()
    one.environment = {"EVERSPAN_STORAGE_PATROL_INTERVAL_MS": "100"}
    heals(one, 0)
    until(lambda: "the integrity check has ended" in one.messages(), one.tail)
    assert not warnings & set(one.messages())
    two.stop()
    three.kill9()
    assert damage(two, "rotten", "--lose") > 1
    two.spawn()
    until(lambda: warnings <= set(one.messages()), one.tail)


@pytest.mark.long
def test_verify_waits_only_once_for_a_silent_replica(own: Cluster) -> None:
    """The rows fill more than 12 ranges. A wait for each would outlast the command's patience."""
    one, _, three = own.nodes
    three.kill9()
    body = {"workflowType": {"name": "Kept"}, "taskQueue": {"name": "nobody"}}
    becomes(lambda: requests.post(url(one, "large"), json=body, timeout=30).status_code, 200)
    for _ in range(700):
        signal = {"input": [secrets.token_urlsafe(24_000)]}
        requests.post(url(one, "large") + "/signal/s", json=signal, timeout=30).raise_for_status()
    assert own.command("verify").stdout.count("the same on 1,2, not compared on 3") == 4


def test_empty_disks_beside_a_backup_take_no_call(tmp_path: pathlib.Path) -> None:
    store = tmp_path / "store"
    store.mkdir()
    with make(tmp_path, environment={"EVERSPAN_BACKUP_TO": str(store)}) as cluster:
        start_some(cluster.nodes[0])
        until(lambda: any(store.glob("manifests/*/" + "[0-9]" * 12)), cluster.nodes[0].tail)
        for node in cluster.nodes:
            empty(node)
            node.log.write_text("")
        for node in cluster.nodes:
            node.spawn()
        body = {"workflowType": {"name": "Lost"}, "taskQueue": {"name": "nobody"}}

        def is_blocked(node: Node) -> bool:
            try:
                answer = requests.post(url(node, "early"), json=body, timeout=30)
            except requests.ConnectionError:
                return False
            assert not answer.ok
            return "blocked" in answer.text

        until(lambda: sum(map(is_blocked, cluster.nodes)) == 3, cluster.nodes[0].tail)
        before_shards = [n.log.read_text().split("everspan_shard")[0] for n in cluster.nodes]
        assert any("the cluster is blocked" in log for log in before_shards)


def test_a_machine_at_a_new_address_replaces_a_lost_one(own: Cluster) -> None:
    one, _, three = own.nodes
    ids = start_some(one)
    empty(three)
    until(lambda: all(("node_down", 3) in own.causes(node) for node in own.running))
    address = f"127.0.0.1:{harness.free_port()}"
    three.config.write_text(three.config.read_text().replace(own.founders[3], address))
    three.spawn()
    until(lambda: "everspan cluster drain 3" in three.tail(), three.tail)
    done = own.command("drain", "3")
    assert done.returncode == 0 and f"{address} has replaced node 3" in done.stdout, done
    until(three.is_ready, three.tail)
    assert [node["state"] for node in own.look()["nodes"]] == ["up"] * 3
    one.kill9()
    assert_kept(three, ids)
