"""`everspan cluster drill`: nodes of a running cluster fail for a while, and come back."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import subprocess
from collections.abc import Iterator
from datetime import timedelta

import pytest
from temporalio.client import Client
from temporalio.service import RPCError

from nodes import Cluster
from nodes import cluster as make
from support import harness
from support.cluster.admin import sees
from support.polling import until

pytestmark = pytest.mark.everspan


@pytest.fixture(scope="module")
def willing(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster that may have drills."""
    own = make(tmp_path_factory.mktemp("drills"))
    for node in own.nodes:
        node.environment = {"EVERSPAN_DRILLS_ENABLED": "true"}
    for node, zone in zip(own.nodes, "abc", strict=True):
        node.environment = node.environment | {"EVERSPAN_CLUSTER_ZONE": zone}
    with own:
        own.await_settled({1: 4, 2: 4, 3: 4})
        yield own


def begin(cluster: Cluster, *arguments: str) -> subprocess.Popen[str]:
    """Begins a drill in a process of its own. While a leadership moves, the cluster refuses it."""
    address = ["--address", cluster.nodes[0].address]
    command = [str(harness.binary()), "cluster", *address, "drill", *arguments]
    tries: list[subprocess.Popen[str]] = []

    def has_begun() -> bool:
        one = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        assert one.stdout
        line = one.stdout.readline()
        if "the drill begins" in line:
            tries.append(one)
        else:
            one.communicate()
            assert "a replica is missing" in line or "another drill is in progress" in line, line
        return bool(tries)

    until(has_begun, "the cluster is never whole")
    return tries[0]


def test_all_nodes_have_to_allow_drills(willing: Cluster) -> None:
    """One that does not is named."""
    last = willing.nodes[2]

    def restart(enabled: str) -> None:
        last.stop()
        last.environment |= {"EVERSPAN_DRILLS_ENABLED": enabled}
        last.spawn()
        last.await_serving()
        willing.await_settled({1: 4, 2: 4, 3: 4})

    restart("false")
    refused = willing.command("drill", "cut-off", "2")
    restart("true")
    assert refused.returncode == 1
    assert "drills.enabled is not set on these nodes: 3" in refused.stderr
    refused = willing.command("drill", "cut-off", "1")
    assert "another node" in refused.stderr, refused


def test_a_drill_ends_though_its_command_was_killed(willing: Cluster) -> None:
    """The nodes keep its end."""
    one, two, _ = willing.nodes
    command = begin(willing, "cut-off", "2", "--for", "6s")
    until(lambda: not sees(willing, one, two), two.tail)
    command.send_signal(signal.SIGKILL)
    command.wait()
    assert one.metric("everspan_broken") == 1
    until(lambda: sees(willing, one, two), two.tail)
    until(lambda: not any(n.metric("everspan_broken") for n in willing.nodes), two.tail)
    willing.await_settled({1: 4, 2: 4, 3: 4})


def test_a_node_stops_and_starts_again(willing: Cluster) -> None:
    """In the same process, which a service manager would not start again."""
    last = willing.nodes[2]
    command = begin(willing, "stop", "3", "--for", "3s")
    text, _ = command.communicate(timeout=90)
    assert (
        command.returncode == 0 and "0 failed" in text and "requests failed or were slow" in text
    ), text
    assert last.running and "stopped" in last.messages()
    assert "the drill is over: the node starts again" in last.messages()


def test_a_node_leads_nothing_until_somebody_ends_the_drill(willing: Cluster) -> None:
    """Ctrl-C does."""
    two = willing.nodes[1]
    command = begin(willing, "leaders", "2", "--for", "4m")
    until(lambda: "a drill begins" in two.messages()[-20:], two.tail)
    until(lambda: two.metric("everspan_shard_actors") == 0, two.tail)
    command.send_signal(signal.SIGINT)
    text, _ = command.communicate(timeout=90)
    assert "it was stopped by another request" in text
    assert command.returncode == 1


@pytest.mark.parametrize(
    ("what", "broken"), [("link", [1, 0, 0]), ("slow-disk", [0, 1, 0]), ("lossy", [1, 0, 1])]
)
@pytest.mark.long
def test_a_node_fails_halfway(willing: Cluster, what: str, broken: list[int]) -> None:
    """The command says how long callers suffered."""
    command = begin(willing, what, "2", "--for", "2s")
    until(lambda: [n.metric("everspan_broken") for n in willing.nodes] == broken, what, every=0.05)
    text, _ = command.communicate(timeout=90)
    assert command.returncode == 0 and "requests failed or were slow for" in text, text


def test_a_zone_is_cut_off(willing: Cluster) -> None:
    """The status names the drill meanwhile. A zone without nodes is refused."""
    one, two, three = willing.nodes
    willing.await_settled({1: 4, 2: 4, 3: 4})
    assert "no node is in this zone" in willing.command("drill", "zone", "moon").stderr
    command = begin(willing, "zone", "b", "--for", "8s")
    until(lambda: not sees(willing, one, two) and not sees(willing, three, two), two.tail)
    assert "on node 2," in willing.command("status", node=three).stdout
    text, _ = command.communicate(timeout=90)
    assert command.returncode == 0, text
    assert sees(willing, one, two) and sees(willing, three, two)


async def test_failing_calls_end_a_drill(willing: Cluster) -> None:
    """Callers who cannot wait for a new leader fail, long before the drill's time is up."""
    # After the drills above, node 2 may still turn out slow, and hand its shards to others.
    one, _, three = willing.nodes
    willing.await_settled({1: 4, 2: 4, 3: 4})

    def leads() -> bool:
        return three.metric("everspan_shard_actors") > 0

    until(lambda: willing.command("rebalance").returncode == 0 and leads(), three.tail)
    client = await Client.connect(one.address)
    command = begin(willing, "cut-off", "3", "--for", "4m", "--failures-max", "0")

    async def ask(workflow_id: str) -> None:
        while command.poll() is None:
            with contextlib.suppress(RPCError):
                handle = client.get_workflow_handle(workflow_id)
                await handle.describe(rpc_timeout=timedelta(milliseconds=300))
            await asyncio.sleep(0.05)

    try:
        await asyncio.wait_for(asyncio.gather(*(ask(f"hasty-{n}") for n in range(32))), 90)
    finally:
        command.send_signal(signal.SIGINT)
    text, _ = command.communicate(timeout=90)
    assert command.returncode == 1 and "calls failed" in text, text
    assert sees(willing, one, three)


@pytest.mark.long
def test_a_drill_ends_if_its_supervisor_dies(willing: Cluster) -> None:
    """The other two need each other for a majority."""
    one, two, three = willing.nodes
    drill = begin(willing, "cut-off", "2", "--for", "4m")
    until(lambda: not sees(willing, three, two), three.tail)
    one.kill9()
    assert "The drill ends by itself" in drill.communicate(timeout=60)[0]
    until(lambda: sees(willing, three, two), three.tail)
    until(lambda: "drill" not in willing.command("status", node=two).stdout, two.tail)
    one.spawn()
    until(one.is_ready, one.tail)


@pytest.mark.parametrize(
    ("what", "reason"),
    [
        ("old-disk", "the log is an older copy"),
        ("damaged-log", ".raftlog"),
        pytest.param("empty-disk", "the disk is empty", marks=pytest.mark.long),
    ],
)
def test_a_node_copies_its_data_again(willing: Cluster, what: str, reason: str) -> None:
    two = willing.nodes[1]
    until(two.is_ready, two.tail)
    before = set(two.data.glob("set-aside/*"))
    drill = begin(willing, what, "2", "--for", "2s")
    text, _ = drill.communicate(timeout=120)
    assert drill.returncode == 0 and "requests failed or were slow for" in text, text
    until(two.is_ready, two.tail)
    [aside] = set(two.data.glob("set-aside/*")) - before
    assert (aside / "log").is_dir()
    assert any("a drill: " in line and reason in line for line in two.log.read_text().splitlines())


@pytest.mark.parametrize(
    ("what", "lasts", "message"),
    [
        ("kill", "1s", "ready"),
        ("damaged-rows", "1s", "all damaged records are repaired"),
        pytest.param("starve", "20s", "this node is slow", marks=pytest.mark.long),
    ],
)
def test_a_node_copes_without_stopping_in_order(
    willing: Cluster, what: str, lasts: str, message: str
) -> None:
    two = willing.nodes[1]
    until(two.is_ready, two.tail)
    before = len(two.messages())
    drill = begin(willing, what, "2", "--for", lasts)
    text, _ = drill.communicate(timeout=120)
    assert drill.returncode == 0 and "requests failed or were slow for" in text, text
    until(lambda: any(line.startswith(message) for line in two.messages()[before:]), two.tail)
    assert "stopped" not in two.messages()[before:]
