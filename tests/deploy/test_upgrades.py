"""Upgrades and rollbacks of an installed release, under the real control plane of Kubernetes."""

from __future__ import annotations

import pathlib
from collections.abc import Iterator
from typing import Any

import pytest
from control_plane import ControlPlane, HelmRelease
from kubelet import Kubelet

from chart import Chart
from support.polling import becomes, until

pytestmark = pytest.mark.everspan

SINGLE = {"nodes": 1, "founders": 1, "shards": 2}
START = ("workflow", "start", "--type", "T", "--task-queue", "q", "-w")
INSTALLED = {"restore": "2027-01-05T03-00-07Z", "backup": {"claim": "backups"}}
CHANGES = [
    {},
    {"image": {"repository": "registry.example/everspan", "tag": "next"}},
    {"storage": {"size": "40Gi"}},
    {"restore": "2027-01-06T03-00-07Z"},
    {"adminKeySecret": "admin", "settings": {"cluster": {"tls_optional": True}}},
    {"tls": {"clients": {"secret": "clients"}}},
    {"nodeSelector": {"disk": "fast"}},
    {"nodes": 5},
]


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"))
    try:
        plane.start()
        yield plane
    finally:
        plane.stop()


@pytest.fixture
def release(plane: ControlPlane, chart: Chart) -> HelmRelease:
    return HelmRelease(plane, chart)


@pytest.fixture
def kubelet(release: HelmRelease, tmp_path: pathlib.Path) -> Iterator[Kubelet]:
    kubelet = Kubelet(release, tmp_path)
    yield kubelet
    kubelet.stop()


def test_a_rollback_to_too_few_nodes_is_refused(release: HelmRelease, kubelet: Kubelet) -> None:
    release.install(SINGLE)
    kubelet.await_nodes("up")
    release.upgrade({"nodes": 3}, "--no-hooks")
    kubelet.await_nodes("up", "up", "up")
    release.rollback(1, code=1)
    assert "needs 3 nodes or more; nothing was changed" in kubelet.logs()
    kubelet.await_nodes("up", "up", "up")
    kubelet.ready["everspan-1"].execute(*START, "after")


@pytest.mark.long
def test_nodes_leave_and_come_back(release: HelmRelease, kubelet: Kubelet) -> None:
    """By upgrades and by rollbacks, and a lost volume needs no command."""
    release.install({"nodes": 4, "shards": 2})
    kubelet.await_nodes("up", "up", "up", "up")
    kubelet.ready["everspan-4"].execute(*START, "kept")
    release.upgrade({"nodes": 3})
    kubelet.await_nodes("up", "up", "up", "draining")
    release.upgrade({"nodes": 4})
    kubelet.await_nodes("up", "up", "up", "up")
    release.rollback(2)
    release.upgrade({"nodes": 2}, code=1)
    kubelet.await_nodes("up", "up", "up", "draining")
    lost = kubelet.ready["everspan-2"]
    release.call("DELETE", "persistentvolumeclaims/data-everspan-2")
    release.call("DELETE", "pods/everspan-2")
    until(lambda: kubelet.ready.get("everspan-2", lost) is not lost, kubelet.logs, timeout=180)
    kubelet.await_nodes("up", "up", "up", "draining")
    kubelet.ready["everspan-2"].execute("workflow", "describe", "-w", "kept")


@pytest.mark.long
def test_the_only_founder_loses_its_volume(release: HelmRelease, kubelet: Kubelet) -> None:
    release.install(SINGLE | {"nodes": 3})
    kubelet.await_nodes("up", "up", "up")
    lost = kubelet.ready["everspan-1"]
    lost.execute(*START, "kept")
    lost.execute("cluster", "rebalance")
    release.call("DELETE", "persistentvolumeclaims/data-everspan-1")
    release.call("DELETE", "pods/everspan-1")
    until(lambda: kubelet.ready.get("everspan-1", lost) is not lost, kubelet.logs, timeout=180)
    kubelet.ready["everspan-1"].execute("workflow", "describe", "-w", "kept")


@pytest.mark.long
def test_pods_that_never_ran_and_pods_of_kubectl(release: HelmRelease, kubelet: Kubelet) -> None:
    kubelet.pending = {"everspan-1", "everspan-2"}
    release.install(SINGLE)
    release.upgrade({"nodes": 2})
    # Only a cluster that answers can tell whether it needs a node.
    release.rollback(1, code=1)
    # Helm leaves a refused rollback pending until the next one.
    release.rollback(2)
    release.upgrade({"nodes": 1}, "--no-hooks")
    kubelet.pending = {"everspan-2"}
    until(lambda: kubelet.ready, kubelet.logs)
    release.upgrade({"nodes": 2})
    release.upgrade({"nodes": 1})
    kubelet.await_nodes("up")
    kubelet.pending = set()
    release.call("PATCH", "statefulsets/everspan/scale", {"spec": {"replicas": 3}})
    kubelet.await_nodes("up", "up", "up")


@pytest.mark.long
def test_a_tool_that_only_renders_changes_fixed_values(
    release: HelmRelease, kubelet: Kubelet
) -> None:
    release.install(SINGLE)
    kubelet.await_nodes("up")
    kubelet.ready["everspan-1"].execute(*START, "kept")
    manifests = release.chart.render({}, "--namespace", release.namespace)
    for kind in ("ConfigMap", "StatefulSet"):
        release.call("PATCH", f"{kind.lower()}s/everspan", manifests[f"{kind}/everspan"])
    kubelet.await_nodes("up", "up", "up")
    for pod in list(kubelet.ready.values()):
        pod.execute("workflow", "describe", "-w", "kept")


@pytest.mark.long
def test_jobs_get_pods_under_a_quota(release: HelmRelease) -> None:
    hard = {"requests.cpu": "100", "requests.memory": "200Gi", "limits.memory": "200Gi"}
    release.call("POST", "resourcequotas", {"metadata": {"name": "team"}, "spec": {"hard": hard}})
    until(lambda: release.call("GET", "resourcequotas/team")["status"].get("used"))
    release.install(INSTALLED | {"backup": {"schedule": "0 3 * * *"}})
    job = release.call("GET", "cronjobs/everspan-backup")["spec"]["jobTemplate"]
    release.call("POST", "jobs", job | {"metadata": {"name": "now"}})
    # Nothing runs the hook's pod.
    release.upgrade({}, "--timeout=1s", code=1)

    def components() -> set[str]:
        pods = release.all("pods").values()
        return {pod["metadata"]["labels"]["app.kubernetes.io/component"] for pod in pods}

    becomes(components, {"node", "backup", "restore", "membership"})


def restored(release: HelmRelease) -> list[str]:
    """The backups that jobs restore."""
    jobs = [job["spec"]["template"] for job in release.all("jobs").values()]
    return [job["spec"]["containers"][0]["args"][-1].removeprefix("/backups/") for job in jobs]


@pytest.mark.long
def test_a_restore_goes_on_until_it_is_done_and_never_again(release: HelmRelease) -> None:
    release.install(values := INSTALLED)
    for change in CHANGES:
        release.upgrade(values := values | change, "--no-hooks")
        becomes(lambda: restored(release), [values["restore"]])
    [job] = release.all("jobs")
    [pod] = until(lambda: [name for name in release.all("pods") if name.startswith(f"{job}-")])
    release.call("PATCH", f"pods/{pod}/status", {"status": {"phase": "Succeeded"}})
    until(lambda: release.call("GET", f"jobs/{job}")["status"].get("succeeded"))
    for _ in range(2):
        release.upgrade({}, "--no-hooks")
        becomes(lambda: restored(release), [])
    release.upgrade(INSTALLED, "--no-hooks")
    assert restored(release) == [INSTALLED["restore"]]


@pytest.mark.long
def test_another_size_is_left_to_the_volumes(release: HelmRelease) -> None:
    """The notes name those that lack it."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "40Gi"}}}
    release.call(
        "POST", "persistentvolumeclaims", {"metadata": {"name": "data-everspan-2"}, "spec": spec}
    )
    release.install({})
    said = release.upgrade({"storage": {"size": "40Gi"}}, "--no-hooks")
    assert "patch pvc data-everspan-1 data-everspan-3 -p" in said


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"storage": {"className": "fast"}}, "Kubernetes cannot change the class of a volume"),
        ({"founders": 3, "nodes": 3}, "Add --reuse-values, or --set founders=1"),
        ({"shards": 16}, "Add --reuse-values, or --set shards=2"),
    ],
)
def test_what_cannot_change_is_refused(
    release: HelmRelease, change: dict[str, Any], words: str
) -> None:
    release.install(SINGLE)
    assert words in release.upgrade(change, code=1)


def test_authentication_adds_a_node_certificate_that_upgrades_keep(release: HelmRelease) -> None:
    def certificate() -> Any:
        return release.call("GET", "secrets/everspan-nodes-own-tls")["data"]

    release.install({})
    secured = {"adminKeySecret": "admin"}
    assert "tls_optional=true" in release.upgrade(secured, "--no-hooks", code=1)
    release.upgrade(secured | {"settings": {"cluster": {"tls_optional": True}}}, "--no-hooks")
    first = certificate()
    release.upgrade(secured | {"settings": {"cluster": {"tls_optional": False}}}, "--no-hooks")
    assert certificate() == first
