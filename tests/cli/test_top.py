"""`everspan top` names the heaviest users of a cluster, and what fills its disks."""

from __future__ import annotations

import json
import os
import pty
import re
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from nodes import Cluster
from nodes import cluster as make
from support import harness
from support.newer_api import Api
from support.polling import becomes, until

pytestmark = pytest.mark.everspan

SENDER = "gateway@rack-9"
ARCHIVE_BYTES = 900_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with make(tmp_path_factory.mktemp("top")) as own:
        api = Api(own.nodes[0].address)
        for number in range(30):
            api.start(f"meter-{number}", workflow_type={"name": "Meter"})
        for name in ("open-archive", "closed-archive"):
            api.start(name, workflow_type={"name": "Archive"})
            upload(api, name)
        upload(api, "open-archive")
        api.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": "closed-archive"})
        yield own


def upload(api: Api, name: str) -> None:
    api.call(
        "SignalWorkflowExecution",
        workflow_execution={"workflow_id": name},
        signal_name="part",
        identity="uploader",
        input={"payloads": [{"data": os.urandom(ARCHIVE_BYTES)}]},
    )


def send_readings(cluster: Cluster, name: str, identity: str) -> None:
    """Sends 40 signals through each node."""
    for node in cluster.running:
        api = Api(node.address)
        for _ in range(40):
            api.call(
                "SignalWorkflowExecution",
                workflow_execution={"workflow_id": name},
                signal_name="reading",
                identity=identity,
            )


def run(cluster: Cluster, *words: str, node: int = 0) -> str:
    done = harness.run_everspan(*words, "--address", cluster.nodes[node].address)
    assert done.returncode == 0, done.stderr
    return done.stdout


def top(cluster: Cluster, *flags: str, node: int = 0) -> dict[str, Any]:
    return json.loads(run(cluster, "top", "--json", *flags, node=node))


def test_every_node_names_the_hot_workflow_and_its_sender(cluster: Cluster) -> None:
    send_readings(cluster, "meter-17", SENDER)
    for node in range(3):
        found = top(cluster, node=node)
        first = {name: found[name][0] for name in ("workflow_types", "workflows", "clients")}
        assert [row["name"] for row in first.values()] == ["Meter", "meter-17", SENDER]
        assert first["clients"]["calls"] == 120 and first["workflows"]["calls"] >= 120
        assert (found["namespaces"][0]["namespace"], found["missing_nodes"]) == ("default", [])
    text = run(cluster, "top", "-n", "default")
    assert "meter-17" in text and SENDER in text and "\x1b" not in text


def test_sorting_by_bytes_names_the_workflow_with_large_payloads(cluster: Cluster) -> None:
    api = Api(cluster.nodes[1].address)
    api.start("fresh-archive", workflow_type={"name": "Fresh"})
    for _ in range(3):
        upload(api, "fresh-archive")
    found = top(cluster, "--by", "bytes", "--limit", "1")
    [workflow], [client] = found["workflows"], found["clients"]
    assert (workflow["name"], client["name"]) == ("fresh-archive", "uploader")
    assert 3 * ARCHIVE_BYTES < workflow["bytes"] < 4 * ARCHIVE_BYTES
    api.call("DeleteWorkflowExecution", workflow_execution={"workflow_id": "fresh-archive"})
    becomes(lambda: run(cluster, "workflow", "list", "-q", "WorkflowType='Fresh'", "-ojsonl"), "")


def test_client_without_identity_is_named_by_its_sdk_and_address(cluster: Cluster) -> None:
    Api(cluster.nodes[0].address).call(
        "DescribeWorkflowExecution",
        headers=(("client-name", "temporal-go"),),
        execution={"workflow_id": "meter-1"},
    )
    clients = [row["name"] for row in top(cluster, "--limit", "50")["clients"]]
    assert "temporal-go at 127.0.0.1" in clients


def test_disk_report_and_sql_have_the_exact_size_of_open_runs(cluster: Cluster) -> None:
    api = Api(cluster.nodes[0].address)
    sizes = {}
    for name in ("open-archive", "closed-archive"):
        described = api.call("DescribeWorkflowExecution", execution={"workflow_id": name})
        sizes[name] = described.workflow_execution_info.history_size_bytes
    until(lambda: top(cluster)["stored"], "the stored bytes of the namespace")
    for node in range(3):
        report = top(cluster, "--disk", "--limit", "2", node=node)
        assert [(r["workflow_id"], r["bytes"]) for r in report["largest_runs"]] == [*sizes.items()]
        assert report["workflow_types"][0] == {
            "namespace": "default",
            "workflow_type": "Archive",
            "runs": 2,
            "open_runs": 1,
            "bytes": sum(sizes.values()),
        }
        assert report["omissions"] == []
    assert "open-archive" in run(cluster, "top", "--disk")
    statement = "SELECT history_size_bytes AS n FROM workflows WHERE workflow_id = 'open-archive'"
    assert json.loads(run(cluster, "sql", statement, "--json")) == [{"n": sizes["open-archive"]}]


def test_size_filter_finds_open_and_closed_runs(cluster: Cluster) -> None:
    api = Api(cluster.nodes[2].address)
    for least, expected in [(1, ["closed-archive", "open-archive"]), (2, ["open-archive"])]:
        query = f"HistorySizeBytes > {least * ARCHIVE_BYTES}"
        listed = api.call("ListWorkflowExecutions", query=query).executions
        assert sorted(found.execution.workflow_id for found in listed) == expected
        assert api.call("CountWorkflowExecutions", query=query).count == len(expected)


def test_terminal_output_refreshes_with_new_traffic(cluster: Cluster) -> None:
    screen, terminal = pty.openpty()
    line = [harness.binary(), "top", "--limit=50", "--address", cluster.nodes[0].address]
    environment = os.environ | {"TERM": "xterm", "COLUMNS": "120"}
    with subprocess.Popen(line, stdout=terminal, env=environment) as command:
        os.close(terminal)
        shown = bytearray()

        def shows(text: bytes) -> bool:
            shown.extend(os.read(screen, 65_536))
            return text in shown

        try:
            until(lambda: shows(b"in the last minute"), "the first screen")
            send_readings(cluster, "meter-3", "latecomer")
            until(lambda: shows(b"latecomer"), "a later screen")
        finally:
            command.terminate()
            os.close(screen)
    assert shown.count(b"\x1b[H\x1b[J") >= 2


def test_node_that_is_down_is_reported_as_not_counted(cluster: Cluster) -> None:
    cluster.nodes[2].kill9()
    try:
        becomes(lambda: top(cluster)["missing_nodes"], [3])
        assert "Not counted" in run(cluster, "top")
    finally:
        cluster.start()


def labelled(node: harness.Process) -> set[str]:
    series = re.findall(r'namespace_rpc_seconds_count{.*namespace="([^"]*)"', node.metrics())
    return set(series) - {"", "(others)"}


def test_busy_namespace_gets_a_metric_label_after_the_first_200(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    for number in range(201):
        api = Api(node.address, f"tenant-{number}")
        api.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
        api.call("ListSearchAttributes")
    assert "tenant-200" not in labelled(node)
    for _ in range(1_100):
        api.call("ListSearchAttributes")
    assert "tenant-200" in labelled(node) and len(labelled(node)) <= 200
