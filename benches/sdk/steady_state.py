"""Measures what a workflow costs once the database is full, and loses as many runs as it gains.

It fills a server with closed runs that have random IDs and attributes. Then it runs one-activity
workflows at a fixed rate, and deletes the oldest run for each. It prints one table row for each
size and server. It needs Linux and Go.
"""

import argparse
import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path

import go_driver
from large_cluster import positive
from local_cluster import INITIAL_NODES, LocalCluster, proc_numbers

BATCH = 10_000
# Rare, large checkpoints make the fill fast with any release.
FILL_SETTINGS = {
    "STORAGE_CHECKPOINT_INTERVAL_MS": 3_600_000,
    "STORAGE_CHECKPOINT_BYTES": 96 << 20,
    "STORAGE_TABLE_BYTES_MAX": 512 << 20,
}
# Deleted runs need this share of the stored ones to pass through all segments.
TURNOVER_SHARE = 0.2
READS = {"describe": "Describe", "list_by_id": "List by ID", "list_by_keyword": "List by keyword"}
READS_PER_SECOND = 100
READY_SECONDS_MAX = 900
IDLE_BYTES_MAX = 1 << 20
COLUMNS = [
    "Stored runs",
    "Server",
    "Database writes, kB",
    "All writes, kB",
    "Disk writes",
    "Disk reads",
    "CPU time, ms",
    "p99, ms",
    *(f"{title}, µs" for title in READS.values()),
]


@dataclass(frozen=True)
class SteadyResult:
    """Costs per workflow and node, and the CPU time of each read on all nodes."""

    database_bytes: float
    all_bytes: float
    # One figure for the database's device, and another if the log is elsewhere.
    disk_writes: list[float]
    disk_reads: float | None
    cpu_ms: float
    p99_ms: float
    read_cpu_ms: list[float]

    def cells(self) -> list[str]:
        return [
            f"{self.database_bytes / 1e3:.0f}",
            f"{self.all_bytes / 1e3:.0f}",
            " + ".join(f"{writes:.1f}" for writes in self.disk_writes) or "unknown",
            "unknown" if self.disk_reads is None else f"{self.disk_reads:.1f}",
            f"{self.cpu_ms:.2f}",
            f"{self.p99_ms:.0f}",
            *(f"{ms * 1e3:.0f}" for ms in self.read_cpu_ms),
        ]


def disk_operations(path: Path) -> tuple[int, int] | None:
    """Reads and writes of all processes on the device, after it has merged adjacent ones.

    Returns None for a file system without a block device of its own, such as tmpfs or overlayfs.
    """
    device = path.stat().st_dev
    stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if not stat.exists():
        return None
    fields = stat.read_text().split()
    return int(fields[0]), int(fields[4])


def database_bytes(pid: int) -> int:
    """What the checkpoint thread has written: the database and its write-ahead log."""
    threads = Path(f"/proc/{pid}/task").iterdir()
    own = next(one for one in threads if (one / "comm").read_text() == "checkpoint\n")
    return proc_numbers(pid, f"task/{own.name}/io")["wchar"]


@dataclass
class SteadyState:
    """One server with one number of runs. Its directory remembers how many runs have started."""

    options: argparse.Namespace
    cluster: LocalCluster
    runs: int

    @property
    def nodes(self) -> tuple[int, ...]:
        return INITIAL_NODES[: self.options.nodes]

    @property
    def started(self) -> int:
        progress = self.cluster.directory / "progress.json"
        return int(json.loads(progress.read_text())["started"]) if progress.exists() else 0

    @asynccontextmanager
    async def serving(self, extra: dict[str, int]) -> AsyncIterator[go_driver.Request]:
        usual = self.cluster.settings
        self.cluster.settings = usual | extra
        for node in self.nodes:
            self.cluster.start(node)
        self.cluster.settings = usual
        async with asyncio.timeout(READY_SECONDS_MAX):
            while not all([self.cluster.is_ready(node) for node in self.nodes]):
                await asyncio.sleep(0.2)
        create = [self.cluster.binary, "operator", "search-attribute", "create"]
        for name, kind in (("Customer", "Keyword"), ("Cents", "Int")) if not self.started else ():
            flags = ["--name", name, "--type", kind, "--address", self.cluster.address(1)]
            subprocess.run([*create, *flags], env={}, check=True, stdout=subprocess.DEVNULL)
        async with go_driver.running("turnover", *map(self.cluster.address, self.nodes)) as driver:
            yield driver
        for node in self.nodes:
            await self.cluster.stop(node, signal.SIGTERM)

    async def add(
        self, driver: go_driver.Request, action: str, count: int, interval_ms: float = 0
    ) -> list[float]:
        """Adds runs, and deletes as many if the server is full. Returns their latencies."""
        first = self.started
        kept = self.runs if first >= self.runs else 0
        request = {"first": first, "count": count, "kept": kept, "interval_ms": interval_ms}
        reply = await driver({"action": action, **request})
        progress = json.dumps({"started": first + count})
        (self.cluster.directory / "progress.json").write_text(progress)
        return list(reply["latencies_ms"] or [])

    async def fill(self) -> None:
        total, shown_at = self.runs + int(self.runs * TURNOVER_SHARE), time.monotonic()
        if self.started >= total:
            return
        async with self.serving(FILL_SETTINGS) as driver:
            for end in (self.runs, total):
                while self.started < end:
                    await self.add(driver, "fill", min(BATCH, end - self.started))
                    if time.monotonic() > shown_at + 10:
                        shown_at = time.monotonic()
                        print(f"Fill: {self.started:,} of {total:,} runs", file=sys.stderr)

    def totals(self) -> Counter[str]:
        totals = self.cluster.totals()
        totals["database"] = sum(database_bytes(one.pid) for one in self.cluster.running.values())
        folders = [self.cluster.data(1) / name for name in ("store", "log")]
        devices = [*map(disk_operations, {path.stat().st_dev: path for path in folders}.values())]
        # A sum over only some of the devices would be too low.
        for number, (reads, writes) in enumerate(filter(None, devices) if all(devices) else ()):
            totals["disk_reads"] += reads
            totals[f"disk_writes_{number}"] = writes
        return totals

    async def read_cost(self, driver: go_driver.Request, action: str) -> float:
        """The CPU time of a read of old runs. A first round fills the page cache."""
        count, interval_ms = self.options.reads, 1000 / READS_PER_SECOND
        request = {"action": action, "first": self.started - self.runs, "count": count}
        await driver(request | {"interval_ms": interval_ms / 2})
        before = self.cluster.totals()
        await driver(request | {"interval_ms": interval_ms})
        return float((self.cluster.totals() - before)["cpu_ms"] / count)

    async def await_idle(self) -> None:
        """A single node checks all its pages after a start, which is no cost of a workflow."""

        def read_bytes() -> int:
            return sum(
                proc_numbers(one.pid, "io")["rchar"] for one in self.cluster.running.values()
            )

        before = -IDLE_BYTES_MAX
        async with asyncio.timeout(READY_SECONDS_MAX):
            while read_bytes() - before >= IDLE_BYTES_MAX:
                before = read_bytes()
                await asyncio.sleep(3)

    async def measure(self) -> SteadyResult:
        rate, interval_ms = self.options.rate, 1000 / self.options.rate
        count = rate * self.options.seconds
        async with self.serving({}) as driver:
            await self.await_idle()
            # After a restart, the first checkpoints also load the filter of workflow IDs.
            await self.add(driver, "fill", self.runs // 20)
            await self.add(driver, "run", count // 3, interval_ms)
            self.cluster.drop_cached_pages()
            before = self.totals()
            latencies = sorted(await self.add(driver, "run", count, interval_ms))
            used = self.totals()
            used.subtract(before)
            read_cpu_ms = [await self.read_cost(driver, action) for action in READS]
            if (stored := (await driver({"action": "count"}))["runs"]) != self.runs:
                raise RuntimeError(f"the server has {stored:,} runs instead of {self.runs:,}")
        each = {name: value / count / len(self.nodes) for name, value in used.items()}
        disk_writes = [each[name] for name in sorted(each) if name.startswith("disk_writes")]
        p99_ms = latencies[len(latencies) * 99 // 100]
        figures = (each.get("disk_reads"), each["cpu_ms"], p99_ms, read_cpu_ms)
        return SteadyResult(each["database"], each["written"], disk_writes, *figures)


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", nargs="+", required=True, help="everspan binaries to compare")
    parser.add_argument(
        "--runs", nargs="+", type=positive, default=[100_000, 1_000_000], help="stored runs"
    )
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1, help="nodes (1)")
    parser.add_argument(
        "--dir", type=Path, default=Path(), help="a directory on the disk to test (the current one)"
    )
    parser.add_argument(
        "--reuse", action="store_true", help="keep the data in --dir, and continue with it"
    )
    parser.add_argument("--fill-only", action="store_true", help="measure nothing")
    for flag, default, meaning in [
        ("--shards", 4, "shards"),
        ("--rate", 50, "workflows per second"),
        ("--seconds", 180, "length of each measurement"),
        ("--reads", 500, "measured reads of each kind"),
        ("--first-port", 17500, "the first of nine free ports on 127.0.0.1"),
    ]:
        parser.add_argument(flag, type=positive, default=default, help=f"{meaning} ({default})")
    return parser


async def report(options: argparse.Namespace, directory: Path) -> None:
    print(f"| {' | '.join(COLUMNS)} |\n{'|---' * len(COLUMNS)}|", flush=True)
    ports = list(range(options.first_port, options.first_port + 9))
    for runs in options.runs:
        for number, server in enumerate(options.server, 1):
            own = directory / f"server-{number}-nodes-{options.nodes}-runs-{runs}"
            own.mkdir(exist_ok=True)
            # No run may expire between two uses of a directory.
            settings: dict[str, object] = {"NAMESPACES_RETENTION": "365d"}
            settings |= {
                "SHARDS_COUNT": options.shards,
            }
            binary, is_single = str(shutil.which(server)), options.nodes == 1
            with closing(LocalCluster(binary, own, ports, settings, is_single)) as cluster:
                state = SteadyState(options, cluster, runs)
                await state.fill()
                if not options.fill_only:
                    cells = (await state.measure()).cells()
                    print(f"| {runs:,} | {server} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    options = parser().parse_args()
    for program in (*options.server, "go"):
        if not shutil.which(program):
            parser().error(f"{program} is missing, or is not a program")
    if not options.dir.is_dir():
        parser().error(f"{options.dir} is not a directory")
    if options.fill_only and not options.reuse:
        parser().error("--fill-only needs --reuse, or the data is deleted at the end")
    go_driver.build()
    directory = options.dir.resolve()
    if not options.reuse:
        directory = Path(tempfile.mkdtemp(prefix="steady-state-", dir=directory))
    try:
        asyncio.run(report(options, directory))
    except RuntimeError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        print("\nInterrupted. The nodes have stopped.", file=sys.stderr)
        sys.exit(128 + signal.SIGINT)
    finally:
        if not options.reuse:
            shutil.rmtree(directory)


if __name__ == "__main__":
    main()
