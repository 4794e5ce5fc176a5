"""The command, the metric, the web UI, the log and the connections follow one health verdict."""

from __future__ import annotations

import concurrent.futures
import contextlib
import os
import pathlib
import re

import grpc
import pytest
import requests
from breaking import break_node, call

from disks import Client, fill, mounted
from nodes import Cluster
from nodes import cluster as make
from support import harness
from support.newer_api import Api
from support.polling import becomes, retried, until

pytestmark = pytest.mark.everspan

# This machine's own disk must not count as nearly full.
NO_RESERVE = {"EVERSPAN_STORAGE_RESERVE_BYTES": "0"}


def series(*nodes: harness.Process) -> list[tuple[str, str, str]]:
    """The cause, the node and the value of each series of the metric."""
    text = "".join(node.metrics() for node in nodes)
    return re.findall(r'^everspan_health{cause="(.*)",node="(.*)"} (\d)', text, re.M)


def get(node: harness.Process, path: str) -> requests.Response:
    return requests.get(f"http://{node.http}{path}", timeout=60)


def test_a_single_node_has_a_verdict(tmp_path: pathlib.Path) -> None:
    node = harness.process(tmp_path)
    node.environment = NO_RESERVE
    with node:
        done = harness.run_everspan("cluster", "status", "--address", node.address)
        assert (done.returncode, done.stdout.split()[:2]) == (0, ["health", "healthy"]), done
        becomes(lambda: series(node), [("", "", "0")])


def test_a_node_that_is_cut_off_sheds_its_clients(tmp_path: pathlib.Path) -> None:
    cluster = make(tmp_path, environment=NO_RESERVE)
    one, two, three = cluster.nodes
    three.arguments = ["--chaos", str(tmp_path / "acknowledged")]
    with cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        becomes(cluster.causes, set())
        idle, states = Api(three.address), []
        idle.call("GetSystemInfo")
        idle.channel.subscribe(states.append)
        poll = pool.submit(Api(three.address).poll, "Activity", "any", timeout=70)
        break_node(three, lasts_ms=600_000, cut_from=[1, 2], cut_to=[1, 2])
        becomes(cluster.causes, {("node_down", 3)})
        becomes(lambda: series(one, two), [("node_down", "3", "1")])
        becomes(lambda: series(three), [("no_majority", "", "2")])
        assert [cluster.command("status", node=node).returncode for node in (one, three)] == [3, 4]
        assert re.search("Health: <b[^>]*>degraded", get(one, "/ui/default/cluster").text)
        until(lambda: grpc.ChannelConnectivity.IDLE in states, lambda: str(states))
        assert "UNAVAILABLE" in str(poll.exception())
        assert [get(node, "/quorumz").status_code for node in cluster.nodes] == [200, 200, 503]
        until(lambda: "node 3 does not respond" in one.tail() + two.tail(), one.tail)
        call(three, "EndFault")
        becomes(lambda: series(one, two, three), [("", "", "0")])
        becomes(lambda: get(three, "/quorumz").status_code, 200)


def test_a_node_in_a_crash_loop_leads_nothing(tmp_path: pathlib.Path) -> None:
    with make(tmp_path, environment=NO_RESERVE) as cluster:
        three = cluster.nodes[2]
        for _ in range(3):
            becomes(cluster.causes, set())
            three.kill9()
            three.start()
        until(three.is_ready, three.tail)
        becomes(cluster.causes, {("crash_loop", 3)})
        assert cluster.command("rebalance").returncode == 0
        becomes(lambda: three.metric("everspan_shard_actors"), 0)
        three.stop()
        three.start()
        becomes(cluster.causes, set())
        until(lambda: three.metric("everspan_shard_actors"), "it does not lead again")


def on_small_disks(stack: contextlib.ExitStack, directory: pathlib.Path) -> Cluster:
    """Each disk has 48 MiB, and a reserve of 12."""
    data = {
        n: stack.enter_context(mounted(directory / f"disk-{n}", 48)) / "data" for n in (1, 2, 3)
    }
    return stack.enter_context(make(directory, data=data))


def test_disks_that_fill_together_have_a_way_out(tmp_path: pathlib.Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = on_small_disks(stack, tmp_path)
        address = cluster.nodes[0].address
        api, client, seen = Api(address), Client(address, size=400_000), set()
        api.start("running")

        def is_full() -> bool:
            seen.update(cause for cause, _ in cluster.causes())
            try:
                client.start(timeout=30)
            except grpc.RpcError as error:
                assert "storage.reserve_bytes" in error.details()
                return ("starts_rejected", 0) in cluster.causes()
            return False

        until(is_full, timeout=180, every=0)
        assert "disk_low" in seen and "disk_fails" not in seen
        api.respond(api.poll("Workflow", "running"), complete_workflow_execution={})
        api.call("UpdateNamespace", config={"workflow_execution_retention_ttl": {"seconds": 3600}})
        done = harness.run_everspan(
            "workflow", "delete", "-q", "WorkflowType = 'disk'", "-y", "--address", address
        )
        assert done.returncode == 0, done.stderr
        becomes(cluster.causes, set())
        retried(client.start, grpc.RpcError)


def test_full_disks_fail_the_probe_and_need_no_recovery(tmp_path: pathlib.Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = on_small_disks(stack, tmp_path)
        one = cluster.nodes[0]
        api = Api(one.address)
        api.start("running")
        # The probe also fails for a moment after the start, until the nodes have met.
        becomes(lambda: [get(node, "/quorumz").status_code for node in cluster.nodes], [200] * 3)
        ballast = [fill(node.data.parent) for node in cluster.nodes]

        def probes() -> list[int]:
            with contextlib.suppress(grpc.RpcError):
                large = {"payloads": [{"data": os.urandom(500_000)}]}
                api.call(
                    "SignalWorkflowExecution",
                    timeout=2,
                    workflow_execution={"workflow_id": "running"},
                    signal_name="grow",
                    input=large,
                )
            return [get(node, "/quorumz").status_code for node in cluster.nodes]

        becomes(probes, [503] * 3)
        done = cluster.command("status")
        assert done.returncode == 4 and "free some space" in done.stdout, done
        assert "recover" not in done.stdout
        for file in ballast:
            file.unlink()
        becomes(cluster.causes, set())


def test_an_old_copy_makes_room_only_beside_a_majority(tmp_path: pathlib.Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = on_small_disks(stack, tmp_path)
        _, two, three = cluster.nodes
        two.kill9()
        until(lambda: ("node_down", 2) in cluster.causes(three))
        (old := three.data / "set-aside").mkdir()
        (old / "rows.db").write_bytes(bytes(37 << 20))
        until(lambda: ("starts_rejected", 0) in cluster.causes())
        assert old.exists()
        two.start()
        becomes(cluster.causes, set())
        assert not old.exists() and "deleted an old copy" in three.log.read_text()
