"""The pods of a rendered stateful set, as processes on this machine.

Each gets the files, variables and arguments that the kubelet would give it. Only the places differ:
its volumes are below a directory of its own, and its ports are free ones of the loopback interface.
"""

from __future__ import annotations

import asyncio
import json
import pathlib
import random
import re
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import requests

from support import harness
from support.log_files import complete_lines

Manifests = dict[str, Any]
Secrets = dict[str, dict[str, str]]


@dataclass
class Pod(harness.Process):
    """One pod with its only container."""

    name: str = ""
    spec: dict[str, Any] = field(default_factory=dict)
    root: pathlib.Path = pathlib.Path()

    @property
    def container(self) -> dict[str, Any]:
        """The container."""
        return self.spec["containers"][0]

    def command(self) -> list[str]:
        """What the container runs."""
        return [str(harness.binary()), *self.arguments]

    def execute(self, *words: str) -> str:
        """Runs `everspan` in the pod, as `kubectl exec` does, and gives what it printed."""
        command = [harness.binary(), *words]
        environment = {"PATH": "/usr/bin:/bin", **self.environment}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
        codes = harness.HEALTH_CODES.values() if words[:2] == ("cluster", "status") else [0]
        assert done.returncode in codes, f"{words}: {done.stderr}"
        return done.stdout

    def passes(self, probe: str) -> bool:
        """Whether the container passes a probe now."""
        get = self.container[probe]["httpGet"]
        assert get["port"] == "http"
        url = f"{get['scheme'].lower()}://{self.http}{get['path']}"
        try:
            return requests.get(url, timeout=2, verify=False).status_code < 400
        except requests.RequestException:
            return False

    def await_ready(self) -> None:
        """Waits until the container passes its readiness probe."""
        self.await_true(lambda: self.passes("readinessProbe"))

    def complaints(self) -> list[str]:
        """The warnings and errors in its log."""
        events = [json.loads(line) for line in complete_lines(self.log)]
        return [str(event) for event in events if event["level"] in ("WARN", "ERROR")]


class Machine:
    """Runs the pods of a stateful set."""

    def __init__(self, manifests: Manifests, secrets: Secrets, directory: pathlib.Path) -> None:
        self.manifests, self.secrets, self.directory = manifests, secrets, directory
        first, count = self.set["spec"]["ordinals"]["start"], self.set["spec"]["replicas"]
        names = [f"everspan-{number}" for number in range(first, first + count)]
        ports = [port["name"] for port in self.container["ports"]]
        # Where each port of each pod is.
        self.places = {
            name: {port: f"127.0.0.1:{harness.free_port()}" for port in ports} for name in names
        }
        self.pods = [self.pod(name) for name in names]

    def start(self) -> None:
        """Starts all pods that do not run, and waits until they are ready."""
        for pod in self.pods:
            if not pod.running:
                pod.spawn()
        for pod in self.pods:
            pod.await_ready()

    def stop(self) -> None:
        """Ends all pods at once."""
        for pod in self.pods:
            if pod.running:
                pod.kill9()

    @property
    def set(self) -> dict[str, Any]:
        """The stateful set."""
        return self.manifests["StatefulSet/everspan"]

    @property
    def container(self) -> dict[str, Any]:
        """The container of each pod."""
        return self.set["spec"]["template"]["spec"]["containers"][0]

    def pod(self, name: str, job: dict[str, Any] | None = None) -> Pod:
        """A pod with all of its files, not yet started. With the template of a job, that job's pod
        in the place of this one."""
        root = self.directory / (f"job-{name}" if job else name)
        template = job or self.set["spec"]["template"]
        container = template["spec"]["containers"][0]
        localize = self.localizer(name, root)
        volumes = {volume["name"]: volume for volume in template["spec"]["volumes"]}
        for mount in container["volumeMounts"]:
            path = pathlib.Path(f"{root}{mount['mountPath']}")
            path.mkdir(parents=True)
            files = self.files(volumes.get(mount["name"], {}))
            if files is None:
                # As the kubelet opens a volume for `fsGroup`.
                path.chmod(0o2775)
                continue
            # As the kubelet does it, so that it can replace all files at once.
            (path / "..1").mkdir()
            (path / "..data").symlink_to("..1")
            for file, text in files.items():
                (path / "..1" / file).write_text(localize(text))
                (path / file).symlink_to(f"..data/{file}")
        variables = {} if job else self.variables(name, template["metadata"]["labels"])
        expanded = [
            re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], argument)
            for argument in container["args"]
        ]
        return Pod(
            name=name,
            spec=template["spec"],
            root=root,
            address=self.places[name]["grpc"],
            http=self.places[name]["http"],
            arguments=[localize(argument) for argument in expanded],
            environment={key: localize(value) for key, value in variables.items()},
            log=self.directory / f"{name}.log",
        )

    def localizer(self, name: str, root: pathlib.Path) -> Callable[[str], str]:
        """Replaces the pod's paths and addresses, and the names of the others, in a text."""
        numbers = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        table = {mount["mountPath"]: root for mount in self.container["volumeMounts"]}
        places: dict[str, str] = {path: f"{root}{path}" for path in table}
        places["removed.invalid:7253"] = f"127.0.0.1:{harness.free_port()}"
        service = self.set["spec"]["serviceName"]
        for port, number in numbers.items():
            for host in ("0.0.0.0", "localhost"):
                places[f"{host}:{number}"] = self.places[name][port]
            for other, found in self.places.items():
                places[f"{other}.{service}.default.svc:{number}"] = found[port]
        pattern = "|".join(re.escape(place) for place in sorted(places, key=len, reverse=True))
        return lambda text: re.sub(pattern, lambda found: places[found[0]], text)

    def files(self, volume: dict[str, Any]) -> dict[str, str] | None:
        """The files of a volume from a secret or a configuration, or nothing for an empty one."""
        if source := volume.get("configMap"):
            return self.manifests[f"ConfigMap/{source['name']}"]["data"]
        if source := volume.get("secret"):
            secret = self.secrets[source["secretName"]]
            items = source.get("items") or [{"key": key, "path": key} for key in secret]
            return {item["path"]: secret[item["key"]] for item in items}
        return None

    def variables(self, name: str, labels: dict[str, str]) -> dict[str, str]:
        """The container's variables."""
        # Kubernetes gives a pod the zone of its machine. Here, each has a zone of its own.
        labels = labels | {"topology.kubernetes.io/zone": f"zone-{name.rsplit('-', 1)[1]}"}
        fields = {"metadata.name": name}
        fields |= {f"metadata.labels['{key}']": value for key, value in labels.items()}
        found = {}
        for variable in self.container["env"]:
            source = variable.get("valueFrom", {}).get("fieldRef")
            # A label that is not there is an empty text.
            found[variable["name"]] = (
                fields.get(source["fieldPath"], "") if source else variable["value"]
            )
        return found


class Service:
    """The service for clients: each new connection goes to one of the ready pods."""

    def __init__(self, pods: list[Pod]) -> None:
        self.ready = list(pods)
        self.port = harness.free_port()

    async def start(self) -> asyncio.Server:
        """Accepts connections."""
        return await asyncio.start_server(self.forward, "127.0.0.1", self.port)

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Passes on what both sides send, until one of them ends."""
        host, port = random.choice(self.ready).address.rsplit(":", 1)
        from_pod, to_pod = await asyncio.open_connection(host, int(port))

        async def pass_on(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            try:
                while data := await source.read(1 << 16):
                    sink.write(data)
                    await sink.drain()
            except ConnectionError:
                pass
            finally:
                sink.close()

        await asyncio.gather(pass_on(reader, to_pod), pass_on(from_pod, writer))
