"""One Everspan node or a cluster, with optional delays of syncs and between nodes."""

import os
import re
from dataclasses import dataclass
from urllib.request import ProxyHandler, build_opener

from processes import Processes
from servers import HERE, HOST, when_ready

# A node adds its number to each.
GRPC_PORTS, HTTP_PORTS, PEER_PORTS, RELAY_PORTS = 17100, 17200, 17300, 17400
SHARDS_PER_NODE = 2


def metrics(address: str) -> dict[str, float]:
    """A node's metrics without labels."""
    with build_opener(ProxyHandler({})).open(f"http://{address}/metrics", timeout=60) as response:
        samples = re.findall(r"^everspan_(\w+) (\S+)$", response.read().decode(), re.MULTILINE)
    return {name: float(value) for name, value in samples}


@dataclass
class EverspanNodes:
    name: str
    binary: str
    count: int
    sync_ms: float
    hop_ms: float

    def addresses(self, ports: int = GRPC_PORTS) -> list[str]:
        return [f"{HOST}:{ports + number}" for number in range(1, self.count + 1)]

    def relay_arguments(self) -> list[str]:
        routes = zip(self.addresses(RELAY_PORTS), self.addresses(PEER_PORTS), strict=True)
        return [f"-delay={self.hop_ms:f}ms", *map("=".join, routes)]

    def settings(self, number: int) -> dict[str, object]:
        own: dict[str, object] = {
            "GRPC_ADDRESS": f"{HOST}:{GRPC_PORTS + number}",
            "HTTP_ADDRESS": f"{HOST}:{HTTP_PORTS + number}",
        }
        if self.count == 1:
            return own
        peers = enumerate(self.addresses(RELAY_PORTS if self.hop_ms else PEER_PORTS), 1)
        return own | {
            "CLUSTER_NODE_ID": number,
            "CLUSTER_ADDRESS": f"{HOST}:{PEER_PORTS + number}",
            "CLUSTER_NODES": ",".join(f"{peer}={address}" for peer, address in peers),
            # Leaders must stay in place during a measurement.
            "CLUSTER_SLOW_DELAY_MS": 0,
            "SHARDS_COUNT": SHARDS_PER_NODE * self.count,
        }

    async def start(self, processes: Processes) -> None:
        """With a delay between nodes, the relay must run already."""
        env = ["env"]
        if self.sync_ms:
            library, source = str(processes.data / "slow_syncs.so"), str(HERE / "slow_syncs.c")
            delay = f"-DDELAY_NS={round(self.sync_ms * 1e6)}"
            processes.run(["cc", "-shared", "-fPIC", delay, "-o", library, source])
            env.append(f"LD_PRELOAD={library}")
        for number in range(1, self.count + 1):
            settings = self.settings(number) | {"NODE_DATA_DIR": processes.data / str(number)}
            variables = [f"EVERSPAN_{name}={value}" for name, value in settings.items()]
            processes.spawn([*env, *variables, self.binary, "server", "--config", os.devnull])
        await when_ready(self.check_leaders)

    async def check_leaders(self) -> None:
        led = [metrics(address).get("shard_actors", 0) for address in self.addresses(HTTP_PORTS)]
        if min(led) < SHARDS_PER_NODE:
            raise RuntimeError(f"the nodes lead {led} shards, which is not balanced")

    def counters(self) -> dict[str, float]:
        """Sums over all nodes."""
        nodes = [metrics(address) for address in self.addresses(HTTP_PORTS)]
        return {
            "commits": sum(node["proposals_total"] for node in nodes),
            "writes": sum(node["log_write_seconds_count"] for node in nodes),
            "write_ms": sum(node["log_write_seconds_sum"] for node in nodes) * 1000,
        }
