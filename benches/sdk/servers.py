"""How each server starts, runs a workflow, and stores it."""

import asyncio
import json
import os
import shutil
import sqlite3
import subprocess
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Protocol, TypeVar

import go_driver
from processes import Processes
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client
from temporalio.service import RPCError
from temporalio.worker import Worker

from steps import Reader, Steps

T = TypeVar("T")
# Runs one workflow of so many steps with results of this length, and returns its result.
Execute = Callable[[int, int], Awaitable[int]]
# Runs a worker of one of Temporal's SDKs, whose results are parts of a text.
Sdk = Callable[[Path], AbstractAsyncContextManager[Execute]]

HERE = Path(__file__).resolve().parent
# The benchmark has a network of its own, so all ports are free.
HOST = "127.0.0.1"
GRPC_PORT, HTTP_PORT, METRICS_PORT = 7233, 7243, 7244
INGRESS_PORT, ADMIN_PORT, HANDLER_PORT = 8080, 9070, 9180
ADDRESS = f"{HOST}:{GRPC_PORT}"
LISTEN = ["--ip", HOST, "--port", str(GRPC_PORT), "--http-port", str(HTTP_PORT)]
START_SECONDS_MAX = 60


class Server(Protocol):
    name: str

    async def start(self, processes: Processes) -> None:
        """Starts the server itself, without a launcher in between."""

    def worker(self, sdk: Sdk, text: Path) -> AbstractAsyncContextManager[Execute]:
        """Waits for the server, and runs a worker whose results are parts of the text."""

    def stored_bytes(self, data: Path) -> int:
        """The size of a stopped server's database. Logs do not count, since they are trimmed."""


async def when_ready(attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeats a call until a server that starts accepts it."""
    deadline = asyncio.get_running_loop().time() + START_SECONDS_MAX
    while True:
        try:
            return await attempt()
        except OSError, RuntimeError, RPCError:
            if asyncio.get_running_loop().time() > deadline:
                raise
            await asyncio.sleep(0.1)


def sqlite_bytes(file: Path) -> int:
    """The size of the pages in use."""
    with closing(sqlite3.connect(f"{file.as_uri()}?mode=rw", uri=True)) as database:
        pages, free, size = (
            int(database.execute(f"PRAGMA {name}").fetchone()[0])
            for name in ("page_count", "freelist_count", "page_size")
        )
    return (pages - free) * size


async def connect(address: str) -> Client:
    """Waits until the server has its namespace."""
    client = await when_ready(lambda: Client.connect(address))
    namespace = DescribeNamespaceRequest(namespace="default")
    await when_ready(lambda: client.workflow_service.describe_namespace(namespace))
    return client


@asynccontextmanager
async def go_worker(text: Path, *, gzip: bool = True) -> AsyncIterator[Execute]:
    """A worker and a client with the SDK's default settings, except for `gzip`."""
    await connect(ADDRESS)
    async with go_driver.running("work", f"-text={text}", f"-gzip={gzip}", ADDRESS) as workers:

        async def execute(steps: int, length: int) -> int:
            # The driver fails a workflow with any other result.
            await go_driver.Load(steps, length).complete(workers)
            return steps * length

        yield execute


@asynccontextmanager
async def python_worker(text: Path) -> AsyncIterator[Execute]:
    """A worker and a client with the SDK's default settings."""
    client = await connect(ADDRESS)

    async def execute(steps: int, length: int) -> int:
        result: int = await client.execute_workflow(
            Steps.run, args=[steps, length], id=str(uuid.uuid4()), task_queue="steps"
        )
        return result

    reader = Reader(text.read_text())
    async with Worker(client, task_queue="steps", workflows=[Steps], activities=[reader.read]):
        yield execute


@dataclass
class Everspan:
    binary: str
    name: str = "Everspan"

    async def start(self, processes: Processes) -> None:
        options = ["--data-dir", str(processes.data), "--log-level", "warn"]
        processes.spawn([self.binary, "dev", *LISTEN, *options])

    def worker(self, sdk: Sdk, text: Path) -> AbstractAsyncContextManager[Execute]:
        return sdk(text)

    def stored_bytes(self, data: Path) -> int:
        return sqlite_bytes(data / "store" / "rows.db")


@dataclass
class Temporal:
    binary: str
    name: str = "Temporal"

    async def start(self, processes: Processes) -> None:
        options = ["--headless", "--metrics-port", str(METRICS_PORT), "--log-level", "error"]
        database = ["--db-filename", str(processes.data / "temporal.db")]
        processes.spawn([self.binary, "server", "start-dev", *LISTEN, *options, *database])

    def worker(self, sdk: Sdk, text: Path) -> AbstractAsyncContextManager[Execute]:
        return sdk(text)

    def stored_bytes(self, data: Path) -> int:
        return sqlite_bytes(data / "temporal.db")


def post(connection: HTTPConnection, path: str, body: object) -> bytes:
    try:
        connection.request("POST", path, json.dumps(body), {"content-type": "application/json"})
        response = connection.getresponse()
        content = response.read()
    except OSError:
        connection.close()
        raise
    if response.status >= 300:
        raise RuntimeError(f"POST {path}: {response.status} {content!r}")
    return content


@dataclass
class Restate:
    # Where npm installs the server and the SDK.
    packages: Path
    name: str = "Restate"

    def install(self) -> None:
        """Needs the network."""
        self.packages.mkdir(parents=True, exist_ok=True)
        for file in (HERE.parent / "restate" / "package.json", HERE / "steps.mjs"):
            shutil.copy(file, self.packages)
        if not (self.packages / "node_modules").exists():
            install = ["npm", "install", "--no-audit", "--no-fund", "--silent"]
            subprocess.run(install, cwd=self.packages, check=True)

    async def start(self, processes: Processes) -> None:
        binary = next(self.packages.glob("node_modules/@restatedev/*/bin/restate-server"))
        settings = ["RESTATE_DISABLE_TELEMETRY=true", "DO_NOT_TRACK=1", "RESTATE_LOG_FILTER=warn"]
        options = ["--base-dir", str(processes.data), "--bind-ip", HOST]
        processes.spawn(["env", *settings, str(binary), *options])

    @asynccontextmanager
    async def worker(self, sdk: Sdk, text: Path) -> AsyncIterator[Execute]:
        """Always uses Restate's own SDK."""
        admin, ingress = (
            HTTPConnection(HOST, port, timeout=START_SECONDS_MAX)
            for port in (ADMIN_PORT, INGRESS_PORT)
        )

        async def register() -> None:
            post(admin, "/deployments", {"uri": f"http://{HOST}:{HANDLER_PORT}"})

        async def execute(steps: int, length: int) -> int:
            order = {"steps": steps, "length": length}
            return int(post(ingress, f"/steps/{uuid.uuid4()}/run", order))

        handler = subprocess.Popen(
            ["node", "steps.mjs", str(HANDLER_PORT), str(text)],
            cwd=self.packages,
            env={**os.environ, "RESTATE_LOGGING": "ERROR"},
            stdout=subprocess.DEVNULL,
        )
        try:
            await when_ready(register)
            await when_ready(lambda: execute(0, 0))
            yield execute
        finally:
            admin.close()
            ingress.close()
            handler.kill()
            handler.wait()

    def stored_bytes(self, data: Path) -> int:
        """The tables of the partitions' RocksDB, which a stop flushes."""
        return sum(table.stat().st_size for table in data.glob("*/db*/**/*.sst"))
