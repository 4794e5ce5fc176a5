"""`helm upgrade --reuse-values` of an installed release changes nothing that is immutable."""

from __future__ import annotations

from typing import Any

import pytest

from api_server import api_server
from chart import FOLDER, Chart

INSTALLED = {"restore": "2027-01-05T03-00-07Z", "backup": {"claim": "backups"}}
CHANGES = [
    {},
    {"image": {"repository": "registry.example/everspan", "tag": "next"}},
    {"storage": {"size": "40Gi"}},
    {"restore": "2027-01-06T03-00-07Z"},
    {"adminKeySecret": "admin"},
    {"tls": {"clients": {"secret": "clients"}}},
    {"nodeSelector": {"disk": "fast"}},
    {"nodes": 5},
]
# The fields of `spec` that Kubernetes refuses to change.
IMMUTABLE = {
    "Job": ["template", "selector", "completions", "completionMode"],
    "StatefulSet": ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"],
}


def upgrade(chart: Chart, installed: dict[str, Any], values: dict[str, Any]) -> dict[str, Any]:
    """The manifests after an upgrade, if Kubernetes takes them."""
    with api_server(installed) as flags:
        manifests = chart.render(values, "--is-upgrade", *flags)
    for name in installed.keys() & manifests.keys():
        for field in IMMUTABLE.get(name.split("/")[0], []):
            before, after = (found[name]["spec"].get(field) for found in (installed, manifests))
            assert before == after, f"{field} of {name} changes"
    return manifests


def restored(manifests: dict[str, Any]) -> list[str]:
    """The backups that jobs restore."""
    jobs = [job["spec"]["template"] for job in manifests.values() if job["kind"] == "Job"]
    return [job["spec"]["containers"][0]["args"][-1].removeprefix("/backups/") for job in jobs]


@pytest.mark.parametrize("change", CHANGES, ids=lambda change: next(iter(change), "nothing"))
def test_a_restore_goes_on_until_it_is_done_and_never_again(
    chart: Chart, change: dict[str, Any]
) -> None:
    installed, values = chart.render(INSTALLED), INSTALLED | change
    assert restored(upgrade(chart, installed, values)) == [values["restore"]]
    installed["Job/everspan-restore"]["status"] = {"succeeded": 1}
    later = upgrade(chart, installed, values)
    if "restore" in change:
        assert restored(later) == [change["restore"]]
    else:
        assert restored(later) == restored(upgrade(chart, later, values)) == []


def test_another_size_is_left_to_the_volumes(chart: Chart) -> None:
    """The notes name those that lack it."""
    installed = chart.render()
    for pod, size in ((1, "20Gi"), (2, "40Gi")):
        installed[f"PersistentVolumeClaim/data-everspan-{pod}"] = {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": f"data-everspan-{pod}"},
            "spec": {"resources": {"requests": {"storage": size}}},
        }
    with api_server(installed) as flags:
        # Unlike `upgrade`, this needs no record of a release, and unlike `template`, it has notes.
        install = ("install", "everspan", str(FOLDER), "--take-ownership", *flags)
        said = chart.run(*install, values={"storage": {"size": "40Gi"}})
    assert "patch pvc data-everspan-1 data-everspan-3 -p" in said


def test_another_class_is_refused_before_anything_changes(chart: Chart) -> None:
    with api_server(chart.render()) as flags:
        command = ("template", "everspan", str(FOLDER), "--is-upgrade", *flags)
        said = chart.run(*command, values={"storage": {"className": "fast"}}, code=1)
    assert "Kubernetes cannot change the class of a volume" in said


@pytest.mark.parametrize(("key", "value"), [("founders", 1), ("founders", 5), ("shards", 4)])
def test_an_upgrade_that_forgets_a_fixed_value_is_refused(chart: Chart, key, value) -> None:
    installed = chart.render({key: value})
    with api_server(installed) as flags:
        command = ("template", "everspan", str(FOLDER), "--is-upgrade", *flags)
        said = chart.run(*command, values={"nodes": 5}, code=1)
    assert f"Add --reuse-values, or --set {key}={value}" in said
    upgrade(chart, installed, {"nodes": 5, key: value})
