"""Nodes on loopback that a benchmark starts, kills and measures one by one."""

import asyncio
import json
import os
import signal
import subprocess
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

from counters import processor_ms
from processes import ended

HOST = "127.0.0.1"
INITIAL_NODES = (1, 2, 3)
# The kinds of a node's ports.
GRPC, HTTP, PEER = range(3)


def proc_numbers(pid: int, name: str) -> dict[str, int]:
    lines = [line.split() for line in Path(f"/proc/{pid}/{name}").read_text().splitlines()]
    return {line[0].rstrip(":"): int(line[1]) for line in lines if line[1:] and line[1].isdigit()}


def counters(pid: int) -> Counter[str]:
    io = proc_numbers(pid, "io")
    return Counter(cpu_ms=round(processor_ms(pid)), written=io["wchar"], read=io["read_bytes"])


@dataclass
class LocalCluster:
    binary: str
    directory: Path
    # Three for each node.
    ports: list[int]
    settings: dict[str, object]
    # Node 1 runs without cluster settings.
    is_single: bool = False
    running: dict[int, subprocess.Popen[bytes]] = field(default_factory=dict)
    stopped_counters: Counter[str] = field(default_factory=Counter)
    peak_bytes: int = 0

    def address(self, node: int, kind: int = GRPC) -> str:
        return f"{HOST}:{self.ports[3 * (node - 1) + kind]}"

    def data(self, node: int) -> Path:
        return self.directory / f"node-{node}"

    def start(self, node: int) -> None:
        settings = self.settings | {
            "NODE_DATA_DIR": self.data(node),
            "GRPC_ADDRESS": self.address(node),
            "HTTP_ADDRESS": self.address(node, HTTP),
            "CLUSTER_NODE_ID": node,
            "CLUSTER_ADDRESS": self.address(node, PEER),
            "CLUSTER_NODES": ",".join(f"{n}={self.address(n, PEER)}" for n in INITIAL_NODES),
            "LOG_FORMAT": "json",
        }
        if self.is_single:
            del settings["CLUSTER_NODE_ID"], settings["CLUSTER_ADDRESS"], settings["CLUSTER_NODES"]
        # Inherited settings could point these nodes to a real cluster or backup.
        env = {f"EVERSPAN_{name}": str(value) for name, value in settings.items()}
        command = [self.binary, "server", "--config", os.devnull]
        with self.data(node).with_suffix(".log").open("ab") as log:
            self.running[node] = subprocess.Popen(command, env=env, stdout=log, stderr=log)

    async def stop(self, node: int, how: signal.Signals) -> None:
        self.record_peaks()
        process = self.running[node]
        # Only root may read the counters of a process that has ended.
        last = counters(process.pid)
        os.kill(process.pid, how)
        exited = asyncio.create_task(ended(process.pid))
        while not exited.done():
            await asyncio.wait([exited], timeout=0.02)
            with suppress(PermissionError):
                last = counters(process.pid)
        self.stopped_counters += last
        self.running.pop(node).wait()

    def close(self) -> None:
        for process in self.running.values():
            process.kill()
            process.wait()

    def is_ready(self, node: int) -> bool:
        if (code := self.running[node].poll()) is not None:
            raise RuntimeError(f"node {node} exited with {code}")
        try:
            url = f"http://{self.address(node, HTTP)}/readyz"
            with build_opener(ProxyHandler({})).open(url, timeout=10):
                return True
        except OSError:
            return False

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [self.binary, *arguments, "--address", self.address(1)]
        return subprocess.run(command, env={}, capture_output=True, text=True, check=False)

    def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.run("cluster", *arguments)

    def status(self) -> dict[str, Any]:
        """Empty if node 1 does not answer."""
        return dict(json.loads(self.command("status", "--json").stdout or "{}"))

    def totals(self) -> Counter[str]:
        """The counters of all processes so far, and the bytes of the shards that they copied."""
        totals = sum(
            (counters(one.pid) for one in self.running.values()), self.stopped_counters.copy()
        )
        for log in self.directory.glob("node-*.log"):
            for line in log.read_text().split("\n")[:-1]:
                totals["copies"] += "copying data from another node" in line
                if "copied the data" in line:
                    totals["copied"] += json.loads(line).get("bytes", 0)
        return totals

    def record_peaks(self) -> None:
        for process in self.running.values():
            peak = proc_numbers(process.pid, "status").get("VmHWM", 0) * 1024
            self.peak_bytes = max(self.peak_bytes, peak)
            # Resets the peak.
            Path(f"/proc/{process.pid}/clear_refs").write_text("5")

    def take_peak_bytes(self) -> int:
        """The most resident memory of any node since the last call."""
        self.record_peaks()
        peak, self.peak_bytes = self.peak_bytes, 0
        return peak

    def databases(self) -> list[Path]:
        return sorted(self.directory.glob("node-*/store/rows.db"))

    def drop_cached_pages(self) -> None:
        for path in self.databases():
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
