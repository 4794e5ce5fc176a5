"""What Helm makes of the chart's values."""

from __future__ import annotations

import pathlib
import re
import shutil
import subprocess
import tomllib
from typing import Any

import pytest

from chart import FOLDER, Chart
from settings_schema import SCHEMA, wanted
from support import harness

ISSUER = {"name": "internal", "kind": "ClusterIssuer", "group": "cert-manager.io"}
EVERYTHING = {
    "nodes": 5,
    "settings": {"auth": {"certificates": ["/CN=ops -> system:admin"]}, "audit": {"log": True}},
    "tls": {
        "nodes": {"certManager": True},
        "clients": {"issuer": ISSUER, "clientAuthority": "clients-authority"},
    },
    "adminKeySecret": "admin",
    "service": {"type": "LoadBalancer", "annotations": {"a": "b"}},
    "storage": {"className": "local"},
    "zones": {"1": "a", "2": "b"},
    "numbers": {"2": 102},
    "backup": {
        "to": "s3://backups/east",
        "verifySchedule": "0 4 * * *",
        "schedule": "0 3 * * *",
        "className": "slow",
    },
    "store": {"credentialsSecret": "store", "keySecret": "backup-keys"},
    "publicAddress": "east.example.com:7233",
    "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn"}},
    "podLabels": {"azure.workload.identity/use": "true"},
    "restore": "2027-01-05T03-00-07Z",
    "monitoring": {
        "pods": True,
        "keySecret": "metrics",
        "alerts": (harness.ROOT / "deploy" / "prometheus" / "alerts.yml").read_text(),
        "dashboard": (harness.ROOT / "deploy" / "grafana" / "everspan.json").read_text(),
        "labels": {"release": "prometheus"},
    },
    "imagePullSecrets": [{"name": "registry"}],
    "podAnnotations": {"a": "b"},
    "nodeSelector": {"disk": "fast"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
    "env": [{"name": "OTEL_SERVICE_NAME", "value": "east"}],
    "envFrom": [{"secretRef": {"name": "proxy"}}],
    "jobResources": {"limits": {"memory": "1Gi"}},
    "priorityClassName": "high",
    "volumes": [{"name": "keys", "configMap": {"name": "keys"}}],
    "volumeMounts": [{"name": "keys", "mountPath": "/etc/everspan/keys"}],
}


def configurations(manifests: dict[str, Any]) -> dict[str, Any]:
    """The configuration of each pod."""
    files = manifests["ConfigMap/everspan"]["data"]
    count = manifests["StatefulSet/everspan"]["spec"]["replicas"]
    names = [f"everspan-{number}" for number in range(1, count + 1)]
    return {name: tomllib.loads(files[f"{name}.toml"]) for name in names}


def test_all_values_make_valid_manifests(chart: Chart) -> None:
    """Each field exists in the APIs of Kubernetes, cert-manager and the Prometheus Operator."""
    chart.run("lint", str(FOLDER), "--strict", values=EVERYTHING)
    plain, full = chart.render(), chart.render(EVERYTHING)
    assert set(plain) == {
        "ConfigMap/everspan",
        "Job/everspan-prepare-nodes",
        "Job/everspan-set-nodes",
        "NetworkPolicy/everspan",
        "PodDisruptionBudget/everspan",
        "Service/everspan",
        "Service/everspan-peers",
        "StatefulSet/everspan",
    }
    added = {name.split("/")[0] for name in set(full) - set(plain)}
    assert added == {
        "Certificate",
        "ConfigMap",
        "CronJob",
        "Issuer",
        "Job",
        "PersistentVolumeClaim",
        "PodMonitor",
        "PrometheusRule",
        "ServiceAccount",
    }


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"image": {"repository": ""}}, "image.repository: set this to your image"),
        ({"allowAnonymous": False}, "choose who gets in"),
        ({"nodes": 1}, "Set founders to 1"),
        ({"founders": 2}, "/founders"),
        ({"numbers": {"2": 3}}, "/numbers/2"),
        ({"numbers": {"2": 102, "3": 102}}, "two pods have the same node ID"),
        ({"tls": {"clients": {"clientAuthority": "a"}}}, "the nodes need a certificate, too"),
        (
            {"backup": {"to": "s3://a/b"}, "standby": {"of": "s3://a/c"}},
            "names other backup storage",
        ),
        ({"backup": {"to": "/mnt/store"}}, "a volume that all pods share"),
        ({"backup": {"verifySchedule": "0 4 * * *"}}, "no continuous backup to verify"),
        ({"standby": {"of": "s3://a/b"}, "restore": "x"}, "gets its data from standby.of"),
        ({"serviceAccount": {"name": "a", "annotations": {"b": "c"}}}, "the existing account"),
        ({"publicAddress": "east.example.com"}, "/publicAddress"),
        ({"setings": {}}, "setings"),
        ({"settings": {"grpc": {"adress": "[::]:7233"}}}, "adress"),
        ({"settings": {"cluster": {"node_id": 3}}}, "node_id"),
        ({"settings": {"http": {"idle_ms_max": 5}}}, "minimum"),
    ],
)
def test_mistakes_are_named(chart: Chart, values: dict[str, Any], words: str) -> None:
    assert words in chart.refused(values)


def test_the_schema_has_the_settings_of_this_server() -> None:
    assert SCHEMA.read_text() == wanted(), "run `cargo xtask config`"


def test_the_chart_is_of_this_release() -> None:
    workspace = tomllib.loads((harness.ROOT / "Cargo.toml").read_text())["workspace"]
    version = workspace["package"]["version"]
    assert f'appVersion: "{version}"' in (FOLDER / "Chart.yaml").read_text()


def test_an_upgrade_may_reuse_the_values_of_a_release(chart: Chart, tmp_path: pathlib.Path) -> None:
    """`helm upgrade --reuse-values` renders with the old defaults, which lack newer keys."""
    upgraded = shutil.copytree(FOLDER, tmp_path / "chart")
    shutil.copy(pathlib.Path(__file__).with_name("released_values.yaml"), upgraded / "values.yaml")
    rendered = chart.run("template", "everspan", str(upgraded), values={"minReadySeconds": 0})
    assert rendered == chart.run("template", "everspan", str(FOLDER))


def test_controllers_in_other_namespaces_find_temporals_service(chart: Chart) -> None:
    """The alias leads to the same pods, and is in the certificate. Only gRPC opens."""
    found = chart.render(
        {
            "service": {"type": "LoadBalancer", "aliases": ["temporal-frontend"]},
            "networkPolicy": {"namespaces": ["keda", "temporal-system"]},
            "tls": {"clients": {"issuer": ISSUER}},
        }
    )
    own, alias = (found[f"Service/{name}"]["spec"] for name in ("everspan", "temporal-frontend"))
    assert alias == {"selector": own["selector"], "ports": own["ports"]}
    names = found["Certificate/everspan-clients"]["spec"]["dnsNames"]
    assert names[0] == "everspan.default.svc"
    assert {"temporal-frontend", "temporal-frontend.default.svc.cluster.local"} <= set(names)
    *before, rule = found["NetworkPolicy/everspan"]["spec"]["ingress"]
    assert before == chart.render()["NetworkPolicy/everspan"]["spec"]["ingress"]
    assert rule["ports"] == [{"port": "grpc"}]
    [selector] = rule["from"][0]["namespaceSelector"]["matchExpressions"]
    assert selector["values"] == ["keda", "temporal-system"]
    assert "aliases" in chart.refused({"service": {"aliases": ["Temporal.Frontend"]}})


def test_a_policy_without_clients_and_aliases_that_are_taken(chart: Chart) -> None:
    for clients in ([], None):
        found = chart.render({"networkPolicy": {"clients": clients, "namespaces": ["keda"]}})
        _, jobs, others = found["NetworkPolicy/everspan"]["spec"]["ingress"]
        assert [list(one) for one in jobs["from"] + others["from"]] == [
            ["podSelector"],
            ["namespaceSelector"],
        ]
    assert chart.render({"service": {"aliases": ["everspan"]}}) == chart.render()
    assert "nodes' own service" in chart.refused({"service": {"aliases": ["everspan-peers"]}})


def test_a_pod_gets_the_number_of_its_node(chart: Chart) -> None:
    """Founders find each other, later nodes find them, and a node that replaces a lost one has
    another number in the same pod."""
    found = configurations(chart.render({"nodes": 4, "numbers": {"2": 102}}))
    nodes = {name: config["cluster"]["node_id"] for name, config in found.items()}
    assert nodes == {"everspan-1": 1, "everspan-2": 102, "everspan-3": 3, "everspan-4": 4}
    peer = "everspan-{}.everspan-peers.default.svc:7253"
    founders = [f"1={peer.format(1)}", "2=removed.invalid:7253", f"3={peer.format(3)}"]
    assert all(config["cluster"]["nodes"] == founders for config in found.values())
    for pod, other in ((2, "4"), (4, "102")):
        cluster = found[f"everspan-{pod}"]["cluster"]
        assert cluster["advertised_address"] == peer.format(pod)
        assert [seed.split("=")[0] for seed in cluster["seeds"]] == [other]
    seeds = [f"102={peer.format(2)}", f"4={peer.format(4)}"]
    assert found["everspan-1"]["cluster"]["seeds"] == seeds, "empty founders wait for these"


def test_nodes_and_the_check_have_the_identity_for_the_store(chart: Chart) -> None:
    full = chart.render(EVERYTHING)
    job = full["CronJob/everspan-verify"]["spec"]["jobTemplate"]
    for pod in (owner["spec"]["template"] for owner in (full["StatefulSet/everspan"], job)):
        assert pod["spec"]["serviceAccountName"] == "everspan"
        assert pod["metadata"]["labels"]["azure.workload.identity/use"] == "true"
        [container] = pod["spec"]["containers"]
        assert container["env"][-1:] == EVERYTHING["env"]
        assert container["envFrom"] == EVERYTHING["envFrom"]
    assert "ServiceAccount/everspan" not in chart.render({"serviceAccount": {"name": "ours"}})


def test_a_directory_is_a_store_if_pods_mount_it(chart: Chart) -> None:
    values = {
        "standby": {"of": "/mnt/store/east"},
        "volumes": [{"name": "shared", "persistentVolumeClaim": {"claimName": "shared"}}],
        "volumeMounts": [{"name": "shared", "mountPath": "/mnt/store"}],
    }
    config = configurations(chart.render(values))["everspan-1"]
    assert config["standby"] == {"of": "/mnt/store/east"}
    assert config["grpc"]["public_address"] == "everspan.default.svc:7233"
    assert "all pods share" in chart.refused(values | {"standby": {"of": "/mnt/stored"}})


def test_only_settings_restart_the_pods(chart: Chart) -> None:
    def template(values: dict[str, Any]) -> Any:
        return chart.render(values)["StatefulSet/everspan"]["spec"]["template"]

    plain = template({})
    assert template({"nodes": 5, "numbers": {"2": 102}}) == plain
    assert template({"settings": {"log": {"level": "debug"}}}) != plain


def test_backups_are_named_by_their_time_and_old_ones_go(
    chart: Chart, server: harness.Server, tmp_path: pathlib.Path
) -> None:
    """The containers of the backup job, one after the other, three times."""
    manifests = chart.render({"backup": {"schedule": "0 3 * * *", "keep": 2}})
    job = manifests["CronJob/everspan-backup"]["spec"]["jobTemplate"]["spec"]
    pod = job["template"]["spec"]
    (backup,), (tidy,) = pod["initContainers"], pod["containers"]
    (tmp_path / "backups").mkdir()
    (tmp_path / "backups" / "everspan-backup-killed.unfinished").mkdir()

    def run(program: list[str | pathlib.Path], arguments: list[str], name: str) -> None:
        local = [a.replace("/backups", f"{tmp_path}/backups") for a in arguments]
        local = [a.replace("$(POD_NAME)", name) for a in local]
        environment = {
            "PATH": "/usr/bin:/bin",
            **{variable["name"]: variable.get("value", name) for variable in tidy["env"]},
            "TEMPORAL_ADDRESS": server.address,
        }
        done = subprocess.run([*program, *local], env=environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr

    seen: set[str] = set()
    for number in range(3):
        name = f"everspan-backup-{number}"
        run([harness.binary()], backup["args"], name)
        # Two backups never have the same second.
        tidied = [tidy["args"][0].replace("%SZ", f"%S.{number}Z")]
        run(tidy["command"], tidied, name)
        seen |= {found.name for found in (tmp_path / "backups").iterdir()}
    kept = {found.name for found in (tmp_path / "backups").iterdir()}
    assert len(seen) == 3 and kept == set(sorted(seen)[1:])
    assert all(re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\dZ", name) for name in seen)
    for name in kept:
        restore = chart.render({"restore": name})["Job/everspan-restore"]["spec"]["template"]
        arguments = restore["spec"]["containers"][0]["args"]
        run([harness.binary()], [*arguments, "--check"], "")
