"""What the chart starts: real nodes, with the files and variables that their pods have."""

from __future__ import annotations

import asyncio
import base64
import json
import pathlib
import re
import shutil
import subprocess
from fnmatch import fnmatch
from typing import Any

import pytest
from temporalio.client import Client
from temporalio.service import TLSConfig

import nodes
from chart import Chart
from pods import Machine, Manifests, Pod, Secrets, Service
from starts import Load
from support import harness
from support.certificates import Authority, openssl
from support.polling import until
from support.stores import Bucket

# The kubelet looks at no certificates.
pytestmark = [pytest.mark.everspan, pytest.mark.filterwarnings("ignore:Unverified HTTPS")]

KEY = "an-admin-key-of-the-tests-0123456789"
VALUES = {
    "shards": 4,
    "adminKeySecret": "admin",
    "tls": {
        "nodes": {"certManager": True},
        "clients": {"issuer": {"name": "internal"}, "clientAuthority": "authority"},
    },
}


def issue(manifests: Manifests, directory: pathlib.Path) -> Secrets:
    """The secrets that cert-manager makes for these manifests."""
    secrets: Secrets = {}
    for name in ("nodes", "clients"):
        spec = manifests[f"Certificate/everspan-{name}"]["spec"]
        authority = Authority(directory / name)
        certificate, key = authority.issue(name, names=spec["dnsNames"])
        secrets[spec["secretName"]] = {
            "tls.crt": certificate.read_text(),
            # The form in which cert-manager writes keys.
            "tls.key": openssl("pkey", "-in", key, "-traditional").decode(),
            "ca.crt": authority.certificate.read_text(),
        }
    return secrets


def look(pod: Pod) -> dict[str, Any]:
    """The cluster, as a pod's command describes it."""
    return json.loads(pod.execute("cluster", "status", "--json", "--api-key", KEY))


def is_whole(pod: Pod) -> bool:
    """Whether three nodes answer, and no shard lacks a replica."""
    seen = look(pod)
    close = all(len(shard["close"]) == 3 and shard["leader"] for shard in seen["shards"])
    return close and sum(node["is_there"] for node in seen["nodes"]) == 3


async def test_three_pods_are_updated_one_by_one(chart: Chart, tmp_path: pathlib.Path) -> None:
    """They become a cluster where clients show certificates and keys, and the kubelet neither.
    While they restart one after the other, clients start workflows, and no call fails."""
    manifests = chart.render(VALUES)
    secrets = issue(manifests, tmp_path / "authorities") | {"admin": {"key": KEY}}
    certificate = secrets["authority"] = secrets["everspan-clients-tls"]
    machine = Machine(manifests, secrets, tmp_path / "pods")
    service = Service(machine.pods)
    server = await service.start()
    try:
        await asyncio.to_thread(machine.start)
        for pod in machine.pods:
            assert pod.passes("livenessProbe") and pod.passes("startupProbe")
            assert pod.complaints() == []
        zones = {node["id"]: node["zone"] for node in look(machine.pods[0])["nodes"]}
        assert zones == {1: "zone-1", 2: "zone-2", 3: "zone-3"}
        client = await Client.connect(
            f"127.0.0.1:{service.port}",
            api_key=KEY,
            tls=TLSConfig(
                server_root_ca_cert=certificate["ca.crt"].encode(),
                client_cert=certificate["tls.crt"].encode(),
                client_private_key=certificate["tls.key"].encode(),
                domain="everspan.default.svc",
            ),
        )
        load = Load([client])
        async with load.running():
            # The last one first, as Kubernetes does.
            for pod in reversed(machine.pods):
                service.ready.remove(pod)
                await asyncio.to_thread(pod.stop)
                pod.spawn()
                await asyncio.to_thread(pod.await_ready)
                service.ready.append(pod)
        assert len(load.started) > 20
        await load.finish(client)
    finally:
        server.close()
        machine.stop()


def test_a_primary_and_its_standby(chart: Chart, bucket: Bucket, tmp_path: pathlib.Path) -> None:
    """They share an encrypted bucket. The standby's pods become ready before the primary exists,
    and again in an update. The job verifies the backup, and a switch-over needs no other values."""
    variables = dict(bucket.environment)
    settings = {"endpoint": variables.pop("EVERSPAN_BACKUP_ENDPOINT"), "interval_ms": 200}
    new_key = subprocess.run(
        [harness.binary(), "backup", "new-key"], capture_output=True, text=True
    )
    secrets = {
        "store": {"credentials": "".join(f"{k}={v}\n" for k, v in variables.items())},
        "keys": {"keys": new_key.stdout},
    }
    shared = {
        "shards": 2,
        "settings": {"backup": settings},
        "store": {"credentialsSecret": "store", "keySecret": "keys"},
    }
    backup = {"to": bucket.url, "verifySchedule": "0 4 * * *"}
    single = {"nodes": 1, "founders": 1, "backup": backup, "publicAddress": "east.invalid:7233"}
    east = Machine(chart.render(shared | single), secrets, tmp_path / "east")
    west = Machine(
        chart.render(shared | {"standby": {"of": bucket.url}}), secrets, tmp_path / "west"
    )

    def own() -> dict[str, Any]:
        # The command fails until the standby has a moment.
        command = [harness.binary(), "backup", "status", "--json"]
        done = subprocess.run(command, env=west.pods[0].environment, capture_output=True)
        return json.loads(done.stdout)["standbys"][0]

    try:
        west.start()
        east.start()
        east.pods[0].execute("workflow", "start", "--type", "T", "--task-queue", "q", "-w", "kept")
        until(lambda: own()["manifest"] > 0, lambda: str(own()))
        assert own()["primary_address"] == "east.invalid:7233"
        for pod in reversed(west.pods):
            pod.stop()
            pod.spawn()
            pod.await_ready()
        cron = east.manifests["CronJob/everspan-verify"]
        job = east.pod("everspan-1", cron["spec"]["jobTemplate"]["spec"]["template"])
        job.execute(*job.arguments)
        assert json.loads(east.pods[0].execute("backup", "status", "--json"))["is_encrypted"]
        east.pods[0].execute("cluster", "switch-over", "--timeout", "60")
        assert "kept" in west.pods[0].execute("workflow", "describe", "-w", "kept")
        assert all(pod.passes("readinessProbe") for pod in east.pods + west.pods)
    finally:
        east.stop()
        west.stop()


def test_a_founder_that_waits_is_alive_and_not_ready(chart: Chart, tmp_path: pathlib.Path) -> None:
    """Otherwise Kubernetes would restart it before the others come."""
    machine = Machine(chart.render(), {}, tmp_path)
    first = machine.pods[0]
    try:
        first.spawn()
        until(lambda: first.passes("startupProbe") and first.passes("livenessProbe"), first.tail)
        assert not first.passes("readinessProbe")
    finally:
        machine.stop()


def test_a_pod_that_lost_its_volume_becomes_a_new_node(
    chart: Chart, tmp_path: pathlib.Path
) -> None:
    """As the manual has it, with the value `numbers`."""
    machine = Machine(chart.render({"shards": 2}), {}, tmp_path)
    try:
        machine.start()
        first, second, third = machine.pods
        second.kill9()
        shutil.rmtree(second.root)
        machine.manifests = chart.render({"shards": 2, "numbers": {"2": 102}})
        machine.pods = [first, machine.pod(second.name), third]
        machine.start()
        for command in ("drain", "remove-node"):
            first.execute("cluster", command, "2")
        until(lambda: is_whole(first), first.tail)
        assert [node["id"] for node in look(first)["nodes"] if node["is_there"]] == [1, 3, 102]
    finally:
        machine.stop()


def test_nodes_find_each_other_by_names_in_their_certificate(chart: Chart) -> None:
    manifests = chart.render(VALUES)
    names = manifests["Certificate/everspan-nodes"]["spec"]["dnsNames"]
    service = manifests["StatefulSet/everspan"]["spec"]["serviceName"]
    assert f"Service/{service}" in manifests
    for pod in (1, 2, 3):
        text = manifests["ConfigMap/everspan"]["data"][f"everspan-{pod}.toml"]
        for number in (1, 2, 3):
            address = f"everspan-{number}.{service}.default.svc"
            assert f'"{number}={address}:7253"' in text
            assert any(fnmatch(address, name) for name in names)


def test_the_chart_s_own_certificate_lets_nodes_authenticate_each_other(
    chart: Chart, tmp_path: pathlib.Path
) -> None:
    manifests = chart.render({"adminKeySecret": "admin", "allowAnonymous": False})
    config = manifests["ConfigMap/everspan"]["data"]["everspan-1.toml"]
    assert 'tls = "/etc/everspan/tls/nodes"' in config
    assert "ALLOW_ANONYMOUS" not in json.dumps(manifests["StatefulSet/everspan"])
    for name, encoded in manifests["Secret/everspan-nodes-own-tls"]["data"].items():
        (tmp_path / name).write_bytes(base64.b64decode(encoded))
    for purpose in ("sslserver", "sslclient"):
        openssl(
            *("verify", "-CAfile", tmp_path / "ca.crt", "-purpose", purpose),
            *("-verify_hostname", "everspan-2.everspan-peers.default.svc", tmp_path / "tls.crt"),
        )
    # The node checks its certificate against its own address.
    node = nodes.cluster(tmp_path, 1).nodes[0]
    node.environment = {
        "EVERSPAN_CLUSTER_TLS": str(tmp_path),
        "EVERSPAN_CLUSTER_NODES": "1=everspan-1.everspan-peers.default.svc:7253",
    }
    with node.killed_afterwards():
        assert not [message for message in node.messages() if "certificate" in message]


def test_a_stopping_pod_has_time(chart: Chart) -> None:
    """More than the pause before it, its waits for nodes and calls, and the rest of a stop take."""
    reference = (harness.ROOT / "config" / "everspan.toml").read_text()
    defaults = re.findall(r"^#(?:stop_wait_ms_max|shutdown_timeout_ms) = (\d+)$", reference, re.M)
    assert len(defaults) == 2
    longer = {"node": {"shutdown_timeout_ms": 60_000}, "cluster": {"stop_wait_ms_max": 300_000}}
    for settings, waits in (({}, sum(map(int, defaults)) / 1_000), (longer, 360)):
        spec = chart.render({"settings": settings})
        pod = spec["StatefulSet/everspan"]["spec"]["template"]["spec"]
        pause = pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"]
        assert pod["terminationGracePeriodSeconds"] >= pause + waits + harness.STOP_TIMEOUT
