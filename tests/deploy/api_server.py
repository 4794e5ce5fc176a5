"""As much of a Kubernetes API server as `helm template` asks: all kinds, and some objects."""

from __future__ import annotations

import http.server
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import harness

# The kinds of the chart's manifests, by the path of their API.
KINDS = {
    "/api/v1": {
        "ConfigMap": "configmaps",
        "PersistentVolumeClaim": "persistentvolumeclaims",
        "Service": "services",
    },
    "/apis/apps/v1": {"StatefulSet": "statefulsets"},
    "/apis/batch/v1": {"CronJob": "cronjobs", "Job": "jobs"},
    "/apis/networking.k8s.io/v1": {"NetworkPolicy": "networkpolicies"},
    "/apis/policy/v1": {"PodDisruptionBudget": "poddisruptionbudgets"},
}


def answers(installed: list[Any]) -> dict[str, Any]:
    """What the server says at each path."""
    groups = [path.removeprefix("/apis/") for path in KINDS if path != "/api/v1"]
    versions = {
        group: {"groupVersion": group, "version": group.rsplit("/", 1)[1]} for group in groups
    }
    found: dict[str, Any] = {
        "/version": {"major": "1", "minor": "35", "gitVersion": "v1.35.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {
            "kind": "APIGroupList",
            "apiVersion": "v1",
            "groups": [
                {"name": group.split("/")[0], "versions": [own], "preferredVersion": own}
                for group, own in versions.items()
            ],
        },
    }
    for path, kinds in KINDS.items():
        found[path] = {
            "kind": "APIResourceList",
            "apiVersion": "v1",
            "groupVersion": path.split("/", 2)[2],
            "resources": [
                {"name": name, "kind": kind, "namespaced": True, "verbs": ["get", "list"]}
                for kind, name in kinds.items()
            ],
        }
        for kind, plural in kinds.items():
            place = f"{path}/namespaces/default/{plural}"
            items = [manifest for manifest in installed if manifest["kind"] == kind]
            version = found[path]["groupVersion"]
            found[place] = {"kind": f"{kind}List", "apiVersion": version, "items": items}
            found |= {f"{place}/{item['metadata']['name']}": item for item in items}
    return found


@contextmanager
def api_server(installed: dict[str, Any]) -> Iterator[tuple[str, ...]]:
    """A server that has these manifests; the flags with which `helm` asks it."""
    table = answers(list(installed.values()))

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            """Answers from the table."""
            told = table.get(self.path.split("?")[0])
            missing = {"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 404}
            body = json.dumps(told or missing | {"reason": "NotFound"}).encode()
            self.send_response(200 if told else 404)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *arguments: Any) -> None:
            """Nothing."""

    port = harness.free_port()
    server = http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler)
    threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
    try:
        address = f"http://127.0.0.1:{port}"
        yield "--dry-run=server", "--disable-openapi-validation", "--kube-apiserver", address
    finally:
        server.shutdown()
        server.server_close()
