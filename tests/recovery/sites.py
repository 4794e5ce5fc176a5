"""A primary and its standby as real processes, and a balancer in front of them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import pathlib
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.service import RPCError

with workflow.unsafe.imports_passed_through():
    import requests

    import nodes
    from support import harness
    from support.harness import run_everspan
    from support.polling import eventually, until

QUEUE = "sites"


@activity.defn
async def double(number: int) -> int:
    return 2 * number


@workflow.defn
class Doubler:
    @workflow.run
    async def run(self, number: int) -> int:
        timeout = timedelta(seconds=3)
        return await workflow.execute_activity(double, number, start_to_close_timeout=timeout)


@workflow.defn
class Collector:
    """Collects numbers until it gets a negative one."""

    def __init__(self) -> None:
        self.numbers: list[int] = []

    @workflow.run
    async def run(self) -> list[int]:
        await workflow.wait_condition(lambda: any(number < 0 for number in self.numbers))
        return self.numbers[:-1]

    @workflow.signal
    def add(self, number: int) -> None:
        self.numbers.append(number)


@dataclass
class Site:
    """A cluster, or a single node."""

    members: list[harness.Process]
    cluster: nodes.Cluster | None = None

    @property
    def address(self) -> str:
        return next(member for member in self.members if member.running).address

    def start(self) -> None:
        stopped = [member for member in self.members if not member.running]
        for member in stopped:
            member.spawn()
        for member in stopped:
            member.await_serving()

    def kill(self) -> None:
        for member in self.members:
            if member.running:
                member.kill9()

    def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return run_everspan(*arguments, "--address", self.address, timeout=120)

    def does(self, *arguments: str) -> Any:
        """The JSON of a command that succeeds."""
        done = self.command(*arguments, "--json")
        codes = harness.HEALTH_CODES.values() if arguments == ("cluster", "status") else [0]
        assert done.returncode in codes, done.stderr
        return json.loads(done.stdout)

    def refuses(self, *arguments: str) -> str:
        """The message of a command that fails."""
        done = self.command(*arguments)
        assert done.returncode != 0, done.stdout
        return done.stderr

    def status(self) -> dict[str, Any]:
        done = self.command("backup", "status", "--json")
        return json.loads(done.stdout) if done.stdout else {"error": done.stderr}

    def await_status(self, holds: Callable[[dict[str, Any]], bool]) -> None:
        def is_so() -> bool:
            status = self.status()
            return "error" not in status and holds(status)

        until(is_so, lambda: f"{self.status()}\n{self.members[0].tail(15)}")

    def await_role(self, role: str) -> None:
        self.await_status(lambda status: status["role"] == role)

    def await_state(self, state: str) -> None:
        self.await_status(lambda status: status["state"] == state)

    def await_following(self) -> None:
        self.await_state("following")

    def takes_changes(self) -> bool:
        """True if a change gets as far as the search for its workflow."""
        path = "api/v1/namespaces/default/workflows/never-started/signal/any"
        reply = requests.post(f"http://{self.members[0].http}/{path}", json={}, timeout=30)
        return reply.status_code == 404

    def copy_disk_of(self, other: Site) -> None:
        """Gives this single node a snapshot of another's disk."""
        source, target = other.members[0], self.members[0].data_dir
        assert source.data_dir and target
        shutil.rmtree(target, ignore_errors=True)
        with contextlib.ExitStack() as stack:
            if source.running:
                source.send(signal.SIGSTOP)
                stack.callback(source.send, signal.SIGCONT)
            shutil.copytree(source.data_dir, target)


@dataclass
class Sites:
    """Makes the sites of a test, and ends them."""

    directory: pathlib.Path
    made: list[Site] = field(default_factory=list)

    @property
    def store(self) -> pathlib.Path:
        """A directory as the store."""
        (self.directory / "store").mkdir(exist_ok=True)
        return self.directory / "store"

    def site(self, name: str, shards: int, count: int = 0, **settings: str) -> Site:
        """A site that is not started yet: a cluster of `count` nodes, or a single node."""
        directory = self.directory / name
        directory.mkdir()
        environment = {
            "EVERSPAN_BACKUP_INTERVAL_MS": "200",
            "EVERSPAN_SHARDS_COUNT": str(shards),
            **settings,
        }
        cluster = None
        if count:
            environment["EVERSPAN_CLUSTER_NAME"] = name
            cluster = nodes.cluster(directory, count, environment)
            members: list[harness.Process] = [*cluster.nodes]
        else:
            members = [harness.process(directory, directory / "data")]
            public = {"EVERSPAN_GRPC_PUBLIC_ADDRESS": members[0].address}
            members[0].environment = environment | public
        self.made.append(Site(members, cluster))
        return self.made[-1]

    def end(self) -> None:
        for site in self.made:
            site.kill()


@contextlib.contextmanager
def own_sites(tmp_path: pathlib.Path) -> Iterator[Sites]:
    made = Sites(tmp_path)
    try:
        yield made
    finally:
        made.end()


async def begin(site: Site, *ids: str) -> None:
    client = await Client.connect(site.address)
    await asyncio.gather(
        *(client.start_workflow(Collector.run, id=i, task_queue=QUEUE) for i in ids)
    )


async def listed(site: Site) -> set[str] | None:
    """The IDs of all workflows; None while the site cannot list them."""
    try:
        return {found.id async for found in (await Client.connect(site.address)).list_workflows()}
    except RPCError:
        return None


async def await_listed(site: Site, ids: set[str]) -> None:
    async def has_them() -> bool:
        return await listed(site) == ids

    await eventually(has_them)


async def primary_with_standbys(sites: Sites, *names: str, **settings: str) -> list[Site]:
    """All have the workflow "first"."""
    made = [sites.site("east", 1, EVERSPAN_BACKUP_TO=str(sites.store), **settings)]
    made += [sites.site(x, 1, EVERSPAN_STANDBY_OF=str(sites.store), **settings) for x in names]
    for site in made:
        site.start()
    await begin(made[0], "first")
    # Otherwise the totals would be stored ten seconds later, as a change that no test expects.
    made[0].command("stats")
    for site in made:
        await await_listed(site, {"first"})
    return made


async def switch_over_to_stopped(
    store: pathlib.Path, primary: Site, standby: Site, timeout: str
) -> asyncio.Task[str]:
    """Stops a single standby between its check of rows and the offer. The task has the refusal."""
    [old], [new] = primary.members, standby.members
    new.send(signal.SIGSTOP)
    arguments = ("cluster", "switch-over", "--timeout", timeout)
    command = asyncio.create_task(asyncio.to_thread(primary.refuses, *arguments))
    await asyncio.to_thread(until, lambda: list(store.glob("checks/" + "?" * 36)), old.tail)
    old.send(signal.SIGSTOP)
    new.send(signal.SIGCONT)
    until(lambda: "is ready for a switch-over" in new.tail(), new.tail)
    new.send(signal.SIGSTOP)
    old.send(signal.SIGCONT)
    return command


def await_heartbeats(folder: pathlib.Path, count: int) -> None:
    """Waits until the heartbeats in a folder have changed so often."""
    seen: set[tuple[bytes, ...]] = set()

    def has_them() -> bool:
        seen.add(tuple(path.read_bytes() for path in sorted(folder.glob("*"))))
        return len(seen) > count

    until(has_them, lambda: f"{len(seen)} heartbeats")


def newest(store: pathlib.Path) -> int:
    return max(int(path.name) for path in store.glob("manifests/*/" + "[0-9]" * 12))


def is_primary(member: harness.Process) -> bool:
    try:
        return requests.get(f"http://{member.http}/primaryz", timeout=1).status_code == 200
    except requests.RequestException:
        return False


@contextlib.asynccontextmanager
async def balancer(*sites: Site) -> AsyncIterator[str]:
    """A TCP balancer that sends each new connection to a node whose /primaryz succeeds."""
    members = [member for site in sites for member in site.members]
    healthy: list[harness.Process] = []
    tasks: set[asyncio.Task[Any]] = set()

    async def check() -> None:
        while True:
            found = await asyncio.gather(*(asyncio.to_thread(is_primary, m) for m in members))
            healthy[:] = [member for member, is_up in zip(members, found, strict=True) if is_up]
            await asyncio.sleep(0.2)

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(65536):
                writer.write(data)
                await writer.drain()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def serve() -> None:
            with contextlib.suppress(OSError, IndexError), contextlib.closing(writer):
                back = await asyncio.open_connection(*healthy[0].address.split(":"))
                await asyncio.gather(copy(reader, back[1]), copy(back[0], writer))

        tasks.add(asyncio.create_task(serve()))

    tasks.add(asyncio.create_task(check()))
    port = harness.free_port()
    server = await asyncio.start_server(accept, "127.0.0.1", port)
    try:
        await asyncio.to_thread(until, lambda: bool(healthy), "no primary")
        yield f"127.0.0.1:{port}"
    finally:
        server.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
