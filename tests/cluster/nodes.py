"""A cluster of real processes on this machine: started, killed, stopped and restarted by node."""

from __future__ import annotations

import json
import pathlib
import signal
import subprocess
from dataclasses import dataclass, field
from typing import Any, Protocol

import requests

from support import harness
from support.log_files import complete_lines
from support.polling import until

PATIENCE = 60.0
# The default of `cluster.stop_wait_ms_max`, in seconds.
STOP_WAIT = 30.0


class Network(Protocol):
    """Where nodes are, if not on the loopback interface."""

    def host(self, node: int) -> str:
        """A node's address."""

    def prefix(self, node: int) -> list[str]:
        """What the command begins with that runs it."""


class Loopback:
    """All on the loopback interface."""

    def host(self, node: int) -> str:
        """A node's address."""
        return "127.0.0.1"

    def prefix(self, node: int) -> list[str]:
        """What the command begins with that runs it."""
        return []


@dataclass
class Node(harness.Process):
    """One node of a cluster."""

    number: int = 0
    config: pathlib.Path = pathlib.Path()
    # What the command begins with: a network namespace.
    prefix: list[str] = field(default_factory=list)

    def command(self) -> list[str]:
        """What is run."""
        server = [str(self.release or harness.binary()), "server", "--config", str(self.config)]
        return [*self.prefix, *server, *self.arguments]

    @property
    def data(self) -> pathlib.Path:
        """Its data directory."""
        assert self.data_dir is not None
        return self.data_dir

    def stop(self, timeout: float = STOP_WAIT + harness.STOP_TIMEOUT) -> None:
        """Stops it as an operator does. It waits for a while if the others need it."""
        super().stop(timeout)

    def is_ready(self) -> bool:
        """Whether `/readyz` says so."""
        try:
            return requests.get(f"http://{self.http}/readyz", timeout=10).status_code == 200
        except requests.ConnectionError:
            return False

    def pause(self) -> None:
        """Stops its clock, as a machine without time to spare would."""
        self.send(signal.SIGSTOP)

    def go_on(self) -> None:
        """Ends a pause."""
        self.send(signal.SIGCONT)

    def metric(self, name: str) -> float:
        """A metric without labels."""
        for line in self.metrics().splitlines():
            if line.startswith(f"{name} "):
                return float(line.split()[1])
        return 0.0

    def messages(self) -> list[str]:
        """What it logged."""
        lines = complete_lines(self.log)
        events = [json.loads(line) for line in lines if line.startswith("{")]
        return [str(event.get("message", "")) for event in events]


@dataclass
class Cluster:
    """All nodes."""

    nodes: list[Node]
    directory: pathlib.Path
    founders: dict[int, str]
    network: Network
    shards: int = 4

    def __enter__(self) -> Cluster:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def add(self) -> Node:
        """One more node, that joins the others: started, and taken in when it serves."""
        node = self.new_node()
        node.start()
        return node

    def new_node(self) -> Node:
        """One more node, not yet started."""
        environment = self.nodes[0].environment
        number = max(node.number for node in self.nodes) + 1
        address = f"{self.network.host(number)}:{harness.free_port()}"
        node = make_node(
            self.directory, number, address, self.founders, environment, None, self.network
        )
        node.arguments = self.nodes[0].arguments
        self.nodes.append(node)
        return node

    def command(
        self, *arguments: str, node: Node | None = None, patience: float = PATIENCE
    ) -> subprocess.CompletedProcess:
        """What `everspan cluster` says, asked of a node."""
        address = (node or self.running[0]).address
        return harness.run_everspan("cluster", "--address", address, *arguments, timeout=patience)

    def look(self, node: Node | None = None) -> dict[str, Any]:
        """The cluster, as a node tells of it."""
        done = self.command("status", "--json", node=node)
        assert done.stdout, done.stderr
        found = json.loads(done.stdout)
        # Earlier releases have no verdict.
        assert (
            done.returncode
            == harness.HEALTH_CODES[(found["health"] or {"state": "healthy"})["state"]]
        )
        return found

    def causes(self, node: Node | None = None) -> set[tuple[str, int]]:
        """Why the cluster is not healthy, each with its node."""
        return {(one["cause"], one["node"]) for one in self.look(node)["health"]["findings"]}

    def await_settled(self, replicas: dict[int, int], node: Node | None = None) -> None:
        """Waits until all shards are led and where they are to be, and nodes have so many
        replicas."""

        def is_settled() -> bool:
            seen = self.look(node)
            found = {n["id"]: n["replicas"] for n in seen["nodes"]}
            is_whole = all(
                s["is_settled"] and s["leader"] and sorted(s["close"]) == sorted(s["wanted"])
                for s in seen["shards"]
            )
            return is_whole and all(found.get(n) == count for n, count in replicas.items())

        until(is_settled, lambda: json.dumps(self.look(node)))

    def await_meta_voters(self, *voters: int) -> None:
        """Waits until each node that runs knows that these vote in the meta group, and no others:
        until then the loss of one may be the loss of a majority."""

        def seen() -> dict[int, list[int]]:
            nodes = {n.number: self.look(n)["nodes"] for n in self.running}
            return {n: [o["id"] for o in all_ if o["is_meta_voter"]] for n, all_ in nodes.items()}

        until(lambda: all(found == list(voters) for found in seen().values()), lambda: str(seen()))

    def start(self) -> None:
        """Starts all nodes that do not run, and waits until all take calls."""
        for node in self.nodes:
            if not node.running:
                node.spawn()
        for node in self.nodes:
            node.await_serving()
        self.await_leaders()

    def await_leaders(self) -> None:
        """Waits until the nodes that run lead all shards together."""

        def led() -> float:
            return sum(n.metric("everspan_shard_actors") for n in self.running)

        until(lambda: led() == self.shards, lambda: f"{led()} of {self.shards} shards are led")

    @property
    def running(self) -> list[Node]:
        """Nodes with a process."""
        return [node for node in self.nodes if node.running]

    def leader_of_most(self) -> Node:
        """The node that leads the most shards."""
        return max(self.running, key=lambda n: n.metric("everspan_shard_actors"))

    def others(self, node: Node) -> list[Node]:
        """The nodes but one."""
        return [other for other in self.nodes if other is not node]

    def stop(self) -> None:
        """Ends all nodes at once."""
        for node in self.running:
            node.kill9()


def cluster(
    directory: pathlib.Path,
    count: int = 3,
    environment: dict[str, str] | None = None,
    data: dict[int, pathlib.Path] | None = None,
    network: Network | None = None,
) -> Cluster:
    """A cluster on free ports, not yet started; `data` has directories of nodes that are to be
    elsewhere, and without a network of its own it is on the loopback interface."""
    net = network or Loopback()
    founders = {n: f"{net.host(n)}:{harness.free_port()}" for n in range(1, count + 1)}
    nodes = [
        make_node(directory, n, address, founders, environment, (data or {}).get(n), net)
        for n, address in founders.items()
    ]
    return Cluster(nodes, directory, founders, net)


def make_node(
    directory: pathlib.Path,
    number: int,
    address: str,
    founders: dict[int, str],
    environment: dict[str, str] | None,
    data: pathlib.Path | None,
    network: Network,
) -> Node:
    """A node with a configuration of its own, not yet started."""
    peers = ", ".join(f'"{n}={founder}"' for n, founder in founders.items())
    attributes = ", ".join(f'"{k}={v}"' for k, v in harness.SEARCH_ATTRIBUTES.items())
    host = network.host(number)
    node = Node(
        address=f"{host}:{harness.free_port()}",
        http=f"{host}:{harness.free_port()}",
        data_dir=data or directory / f"node-{number}",
        log=directory / f"node-{number}.log",
        environment=environment or {},
        number=number,
        config=directory / f"node-{number}.toml",
        prefix=network.prefix(number),
    )
    node.config.write_text(
        f"""
[node]
data_dir = "{node.data}"
[grpc]
address = "{node.address}"
[http]
address = "{node.http}"
{"" if host == "127.0.0.1" else "[auth]\nallow_anonymous = true"}
[search_attributes]
create = [{attributes}]
[cluster]
node_id = {number}
address = "{address}"
nodes = [{peers}]
"""
    )
    return node
