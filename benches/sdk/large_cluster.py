"""Takes a cluster with many open workflows through a reboot, a new disk, a new node and a split.

It prints one table row for each step. It exits with 1 if a workflow is lost, a call fails, replicas
differ, or a node exceeds its memory budget. It needs Linux and Go.
"""

import argparse
import asyncio
import json
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import go_driver
from local_cluster import INITIAL_NODES, LocalCluster

FILL_BATCH = 10_000
# Disk space of all four nodes together.
BYTES_PER_WORKFLOW, BYTES_FIXED = 10_000, 4 << 30
# How long the cluster's status may stay the same while a step waits.
STALL_SECONDS_MAX = 900
STEPS = {
    "fill": "Fill",
    "downgrade": "Upgrade undone",
    "upgrade": "Rolling upgrade",
    "kill": "Kill and absence",
    "catch-up": "Catch-up",
    "restart": "Rolling restart",
    "disk": "Disk replacement",
    "node": "Fourth node",
    "split": "Split",
    "signals": "Signals",
    "verify": "Verification",
}
COLUMNS = [
    "Step".ljust(len("Kill and absence")),
    "Time, s",
    "CPU time, s",
    "Written, MB",
    "Read from disk, MB",
    "Copied, MB",
    "Slowest workflow, s",
    "Failed",
    "Peak memory, MiB",
]


def table_row(name: str, *figures: str) -> str:
    cells = [text.rjust(len(title)) for text, title in zip(figures, COLUMNS[1:], strict=True)]
    return f"| {name.ljust(len(COLUMNS[0]))} | {' | '.join(cells)} |"


@dataclass(frozen=True)
class StepResult:
    name: str
    seconds: float
    used: Counter[str]
    peak_bytes: int
    completed: int
    slowest_seconds: float
    errors: list[str]

    def row(self) -> str:
        megabytes = [self.used[name] / 1e6 for name in ("written", "read", "copied")]
        cells = [f"{value:,.0f}" for value in (self.seconds, self.used["cpu_ms"] / 1e3, *megabytes)]
        cells += [
            f"{self.slowest_seconds:.1f}",
            str(len(self.errors)),
            f"{self.peak_bytes >> 20:,}",
        ]
        return table_row(self.name, *cells)


def pending_change(status: dict[str, Any], nodes: int) -> str:
    """What keeps the cluster from being healthy and balanced; empty if nothing does."""
    if len(status.get("nodes", [])) < nodes:
        return "nodes are missing"
    if findings := status["health"]["findings"]:
        return str(findings[0]["summary"])
    if status["moves"]:
        return f"{sum(move['left'] for move in status['moves'])} slots to move"
    shards = status["shards"]
    replicas, leads = ([node[name] for node in status["nodes"]] for name in ("replicas", "leads"))
    has_shares = min(replicas) >= 3 * len(shards) // nodes and min(leads) >= len(shards) // nodes
    is_settled = sum(replicas) == 3 * len(shards) and all(shard["is_settled"] for shard in shards)
    if has_shares and is_settled:
        return ""
    return f"balancing; replicas per node: {replicas}, leaders per node: {leads}"


@dataclass
class Progress:
    """What earlier runs have done in a directory."""

    filled: int = 0
    paid: list[int] = field(default_factory=list)

    @staticmethod
    def read(directory: Path) -> "Progress":
        file = directory / "progress.json"
        return Progress(**json.loads(file.read_text())) if file.exists() else Progress()

    def write(self, directory: Path) -> None:
        (directory / "progress.json").write_text(json.dumps(asdict(self)))


@dataclass
class Scenario:
    options: argparse.Namespace
    cluster: LocalCluster
    shop: go_driver.Request
    progress: Progress
    step: str = "Start"
    shown_at: float = 0

    def show(self, text: str) -> None:
        if sys.stderr.isatty():
            line = f"{self.step}: {text}"[: shutil.get_terminal_size().columns - 1]
            print(f"\x1b[K{line if text else ''}", end="\r", file=sys.stderr)
        elif text and time.monotonic() > self.shown_at + 10:
            self.shown_at = time.monotonic()
            print(f"{self.step}: {text}", file=sys.stderr)

    async def settle(self) -> None:
        last, changed_at, nodes = "", time.monotonic(), self.cluster.running
        while True:
            unready = [f"node {n} is not ready" for n in nodes if not self.cluster.is_ready(n)]
            pending = pending_change(self.cluster.status(), len(nodes)) or ", ".join(unready)
            if not pending:
                return
            if pending != last:
                last, changed_at = pending, time.monotonic()
            if time.monotonic() > changed_at + STALL_SECONDS_MAX:
                raise RuntimeError(f"{self.step} makes no progress: {pending}")
            self.show(f"waiting for the cluster ({pending})")
            await asyncio.sleep(0.5)

    async def fill(self) -> None:
        began, earlier, total = time.monotonic(), self.progress.filled, self.options.workflows
        for first in range(earlier, total, FILL_BATCH):
            done = self.progress.filled = min(first + FILL_BATCH, total)
            await self.shop({"open": list(range(first, done))})
            self.progress.write(self.cluster.directory)
            left = (time.monotonic() - began) * (total - done) / (done - earlier)
            self.show(f"{done:,} of {total:,} workflows, about {left / 60:.0f} min left")

    async def kill(self) -> None:
        await self.cluster.stop(3, signal.SIGKILL)
        began, total = time.monotonic(), self.options.missed_mb
        for done in range(1, total + 1):
            await self.shop({"write_mb": 1})
            self.show(f"node 3 has missed {done} of {total} MB")
            await asyncio.sleep(began + self.options.absence * done / total - time.monotonic())

    async def catch_up(self) -> None:
        if 3 not in self.cluster.running:
            self.cluster.start(3)
        await self.settle()

    async def restart_all(self, nodes: tuple[int, ...] = INITIAL_NODES) -> None:
        for node in nodes:
            await self.cluster.stop(node, signal.SIGTERM)
            self.cluster.start(node)
            await self.settle()

    async def downgrade(self) -> None:
        """Upgrades all nodes but one, so that the protocol stays, and takes that back."""
        for binary in (str(shutil.which(self.options.server)), self.cluster.binary):
            self.cluster.binary = binary
            await self.restart_all(INITIAL_NODES[:-1])

    async def upgrade(self) -> None:
        before = self.cluster.status()["protocol"]
        self.cluster.binary = str(shutil.which(self.options.server))
        await self.restart_all()
        async with asyncio.timeout(STALL_SECONDS_MAX):
            while self.cluster.status().get("protocol", before) == before:
                self.show(f"the cluster still uses protocol {before}")
                await asyncio.sleep(0.5)

    async def replace_disk(self) -> None:
        await self.cluster.stop(2, signal.SIGKILL)
        shutil.rmtree(self.cluster.data(2))
        self.cluster.start(2)
        await self.settle()

    async def add_node(self) -> None:
        if 4 not in self.cluster.running:
            self.cluster.start(4)
        await self.settle()

    async def split(self) -> None:
        self.run_command("split", "--no-wait", *([] if self.options.split_all else ["--shard=1"]))
        await self.settle()

    async def signal_old(self) -> None:
        paid = set(self.progress.paid)
        count = min(len(paid) + self.options.signals, self.progress.filled)
        # Order 0 has a long history.
        chosen = [0, *random.Random(1).sample(range(1, self.progress.filled), count - 1)]
        numbers = [number for number in chosen if number not in paid][: self.options.signals]
        self.show(f"waking {len(numbers):,} workflows")
        await self.shop({"pay": numbers})
        self.progress.paid += numbers
        self.progress.write(self.cluster.directory)

    async def verify(self) -> None:
        self.show("comparing all replicas")
        for shard in json.loads(self.run_command("verify", "--json")):
            if len(shard["same"]) < len(INITIAL_NODES):
                raise RuntimeError(f"not all replicas were compared: {shard}")

    def run_command(self, *arguments: str) -> str:
        if (done := self.cluster.command(*arguments)).returncode:
            raise RuntimeError(f"cluster {arguments[0]} failed: {done.stdout}{done.stderr}")
        return done.stdout

    async def measure(self, name: str, step: Callable[[], Awaitable[None]]) -> StepResult:
        self.step = name
        self.cluster.drop_cached_pages()
        before, began = self.cluster.totals(), time.monotonic()
        await step()
        seconds, used = time.monotonic() - began, self.cluster.totals() - before
        tally, peak = await self.shop({"report": True}), self.cluster.take_peak_bytes()
        errors = tally["errors"] or []
        if tally["open_orders"] != (expected := self.progress.filled - len(self.progress.paid)):
            errors.append(f"{tally['open_orders']} workflows are open, not {expected}")
        if peak > self.options.memory_mib << 20:
            errors.append("a node exceeded its memory budget")
        self.show("")
        slowest = tally["slowest_ms"] / 1000
        return StepResult(name, seconds, used, peak, tally["completed"], slowest, errors)


async def run(options: argparse.Namespace, cluster: LocalCluster) -> AsyncIterator[StepResult]:
    cluster.settings |= {
        "SHARDS_COUNT": options.shards,
        "NODE_MEMORY_BYTES": options.memory_mib << 20,
    }
    nodes = [*INITIAL_NODES, *([4] if cluster.data(4).exists() else [])]
    for node in nodes:
        cluster.start(node)
    async with asyncio.timeout(STALL_SECONDS_MAX):
        while not all([cluster.is_ready(node) for node in nodes]):
            await asyncio.sleep(0.2)
    addresses = map(cluster.address, (*INITIAL_NODES, 4))
    async with go_driver.running("shop", f"-interval={1 / options.rate:f}s", *addresses) as shop:
        scenario = Scenario(options, cluster, shop, Progress.read(cluster.directory))
        await scenario.settle()
        steps = {
            "fill": scenario.fill,
            **({"downgrade": scenario.downgrade} if options.upgrade_from else {}),
            **({"upgrade": scenario.upgrade} if options.upgrade_from else {}),
            "kill": scenario.kill,
            "catch-up": scenario.catch_up,
            "restart": scenario.restart_all,
            "disk": scenario.replace_disk,
            "node": scenario.add_node,
            "split": scenario.split,
            "signals": scenario.signal_old,
            "verify": scenario.verify,
        }
        for name in filter(options.steps.__contains__, steps):
            yield await scenario.measure(STEPS[name], steps[name])


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the everspan binary")
    parser.add_argument("--upgrade-from", help="an older release, which runs until after the fill")
    parser.add_argument(
        "--dir", type=Path, default=Path(), help="a directory on the disk to test (the current one)"
    )
    parser.add_argument("--split-all", action="store_true", help="split all shards instead of one")
    parser.add_argument("--keep", action="store_true", help="keep the nodes' data")
    parser.add_argument(
        "--reuse", action="store_true", help="keep the data in --dir itself, and continue with it"
    )
    parser.add_argument(
        "--steps", nargs="+", choices=STEPS, default=list(STEPS), help="run only these steps"
    )
    parser.add_argument(
        "--withhold-mib", type=positive, help="memory to occupy, so that the page cache is smaller"
    )
    for flag, default, meaning in [
        ("--workflows", 500_000, "open workflows"),
        ("--shards", 12, "shards before the split"),
        ("--memory-mib", 2048, "each node's memory budget"),
        ("--rate", 10, "workflows per second of the steady load"),
        ("--absence", 120, "seconds for which the killed node stays away"),
        ("--missed-mb", 200, "payloads that are written meanwhile"),
        ("--signals", 2000, "old workflows to wake"),
        ("--first-port", 17500, "the first of twelve free ports on 127.0.0.1"),
    ]:
        parser.add_argument(flag, type=positive, default=default, help=f"{meaning} ({default})")
    return parser


async def report(options: argparse.Namespace, cluster: LocalCluster) -> bool:
    """Returns true if nothing failed."""
    print(table_row(*COLUMNS))
    print(table_row(*("-" * len(title) for title in COLUMNS)), flush=True)
    errors, largest = Counter[str](), 0
    async for result in run(options, cluster):
        print(result.row(), flush=True)
        errors.update(f"{result.name}: {error}" for error in result.errors)
        largest = max(largest, *(path.stat().st_size for path in cluster.databases()))
    filled = Progress.read(cluster.directory).filled
    print(f"\nThe largest database had {largest / 1e6:,.0f} MB, with {filled:,} workflows.")
    for error, count in errors.items():
        print(f"{error} ({count} times)", file=sys.stderr)
    replicas = "all replicas are equal" if "verify" in options.steps else "no replica was compared"
    passed = (
        f"Passed: no workflow was lost, no call failed, {replicas}, "
        f"and no node exceeded {options.memory_mib:,} MiB."
    )
    print(f"Failed. Errors: {errors.total():,}." if errors else passed)
    return not errors


def main() -> None:
    options = parser().parse_args()
    first = options.upgrade_from or options.server
    for program in (options.server, first, "go"):
        if not shutil.which(program):
            parser().error(f"{program} is missing, or is not a program")
    if not options.dir.is_dir():
        parser().error(f"{options.dir} is not a directory")
    filled = Progress.read(options.dir).filled if options.reuse else 0
    if not filled and "fill" not in options.steps:
        parser().error("--steps needs fill, or --reuse with a filled --dir")
    if "kill" in options.steps and "catch-up" not in options.steps:
        parser().error("the step kill needs the step catch-up")
    changes_release = {"upgrade", "downgrade"} & set(options.steps)
    if changes_release and options.steps != list(STEPS) and not options.upgrade_from:
        parser().error("the steps upgrade and downgrade need --upgrade-from")
    if options.upgrade_from and "upgrade" not in options.steps and options.steps != ["fill"]:
        parser().error("add the step upgrade, or the later steps would test the older release")
    unfilled = max(options.workflows - filled, 0) if "fill" in options.steps else 0
    needed = unfilled * BYTES_PER_WORKFLOW + BYTES_FIXED
    if (free := shutil.disk_usage(options.dir).free) < needed:
        parser().error(f"{options.dir} has {free >> 20:,} MiB free, and needs {needed >> 20:,}")
    print("Building the Go worker", file=sys.stderr)
    go_driver.build()
    _withheld = b"\x01" * ((options.withhold_mib or 0) << 20)
    directory = options.dir.resolve()
    if not options.reuse:
        directory = Path(tempfile.mkdtemp(prefix="large-cluster-", dir=directory))
    print(f"The nodes' logs are in {directory}", file=sys.stderr)
    ports = list(range(options.first_port, options.first_port + 12))
    cluster = LocalCluster(str(shutil.which(first)), directory, ports, {})
    try:
        with closing(cluster):
            sys.exit(0 if asyncio.run(report(options, cluster)) else 1)
    except RuntimeError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        print("\nInterrupted. The nodes have stopped.", file=sys.stderr)
        sys.exit(128 + signal.SIGINT)
    finally:
        for node in () if options.keep or options.reuse else (*INITIAL_NODES, 4):
            shutil.rmtree(cluster.data(node), ignore_errors=True)


if __name__ == "__main__":
    main()
