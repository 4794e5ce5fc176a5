"""Temporal's production server, with its four services in one process, on a new PostgreSQL."""

import argparse
import asyncio
import json
import shutil
import signal
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.duration_pb2 import Duration
from processes import Processes
from servers import ADDRESS, GRPC_PORT, HOST, Execute, Sdk, when_ready
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest
from temporalio.client import Client

PORT = "5432"
PLUGIN = "postgres12"
ROLE = "temporal"
# Each has the name of its schema.
DATABASES = ["temporal", "visibility"]
SERVICES = ["frontend", "history", "matching", "worker"]
MEMBERSHIP_PORT = 6933
# PostgreSQL refuses to run as root.
NOBODY = 65534
AS_NOBODY = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("Temporal on PostgreSQL").add_argument
    debian = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path("/usr/bin"))
    found = Path(initdb).resolve().parent if (initdb := shutil.which("initdb")) else debian
    add("--temporal-bin", type=Path, metavar="DIR", help="has Temporal's `server` and `sql`")
    add("--postgres-bin", type=Path, metavar="DIR", default=found, help="(default: %(default)s)")
    add("--temporal-shards", type=int, metavar="N", default=64, help="(default: %(default)s)")


def configuration(shards: int) -> dict[str, object]:
    sql = {
        "pluginName": PLUGIN,
        "connectAddr": f"{HOST}:{PORT}",
        "connectProtocol": "tcp",
        "user": ROLE,
        "maxConns": 20,
        "maxIdleConns": 20,
    }
    ports = {
        service: {"grpcPort": GRPC_PORT + number, "membershipPort": MEMBERSHIP_PORT + number}
        for number, service in enumerate(SERVICES)
    }
    return {
        "log": {"stdout": True, "level": "error"},
        "persistence": {
            "defaultStore": "temporal",
            "visibilityStore": "visibility",
            "numHistoryShards": shards,
            "datastores": {name: {"sql": {**sql, "databaseName": name}} for name in DATABASES},
        },
        "global": {"membership": {"broadcastAddress": HOST}},
        "services": {name: {"rpc": {**own, "bindOnIP": HOST}} for name, own in ports.items()},
        "clusterMetadata": {
            "failoverVersionIncrement": 10,
            "masterClusterName": "active",
            "currentClusterName": "active",
            "clusterInformation": {
                "active": {"enabled": True, "initialFailoverVersion": 1, "rpcAddress": ADDRESS}
            },
        },
    }


@dataclass
class TemporalOnPostgres:
    temporal: Path
    postgres: Path
    shards: int
    name: str = "Temporal, PostgreSQL"

    @staticmethod
    def from_arguments(arguments: argparse.Namespace) -> "TemporalOnPostgres":
        folders = arguments.temporal_bin.resolve(), arguments.postgres_bin.resolve()
        return TemporalOnPostgres(*folders, arguments.temporal_shards)

    def programs(self) -> list[str]:
        temporal = [f"{self.temporal}/{name}" for name in ("server", "sql")]
        postgres = [f"{self.postgres}/{name}" for name in ("initdb", "postgres", "psql")]
        return ["setpriv", *temporal, *postgres]

    async def start(self, processes: Processes) -> None:
        await self.start_database(processes)
        # JSON is valid YAML.
        file = processes.data / "temporal.yaml"
        file.write_text(json.dumps(configuration(self.shards)))
        server = ["env", "TEMPORAL_VERSION_CHECK_DISABLED=1", f"{self.temporal}/server"]
        processes.spawn([*server, "--config-file", str(file), "--allow-no-auth", "start"])
        client = await when_ready(lambda: Client.connect(ADDRESS))
        namespace = RegisterNamespaceRequest(
            namespace="default", workflow_execution_retention_period=Duration(seconds=86_400)
        )
        await when_ready(lambda: client.workflow_service.register_namespace(namespace))
        await when_ready(client.count_workflows)

    async def start_database(self, processes: Processes) -> None:
        """PostgreSQL keeps its defaults, so it syncs each commit."""
        shutil.chown(processes.data, NOBODY, NOBODY)
        data = ["-D", str(processes.data / "postgres")]
        options = ["-U", ROLE, "--auth=trust", "--encoding=UTF8", "--no-locale"]
        processes.run([*AS_NOBODY, f"{self.postgres}/initdb", *data, *options])
        address = ["-h", HOST, "-p", PORT]
        server = [*AS_NOBODY, f"{self.postgres}/postgres", *data, *address, "-k", ""]
        processes.spawn(server, abort=signal.SIGQUIT)
        psql = [f"{self.postgres}/psql", "-X", *address, "-U", ROLE, "-d", "postgres", "-c"]
        await when_ready(lambda: asyncio.to_thread(processes.run, [*psql, "SELECT 1"]))
        for name in DATABASES:
            processes.run([*psql, f"CREATE DATABASE {name}"])
            tool = [f"{self.temporal}/sql", "--plugin", PLUGIN, "--endpoint", HOST, "--port", PORT]
            tool += ["--user", ROLE, "--database", name]
            processes.run([*tool, "setup-schema", "--version", "0.0"])
            processes.run([*tool, "update-schema", "--schema-name", f"postgresql/v12/{name}"])

    def worker(self, sdk: Sdk, text: Path) -> AbstractAsyncContextManager[Execute]:
        return sdk(text)

    def stored_bytes(self, data: Path) -> int:
        """Tables and indexes, including dead rows that await a vacuum."""
        return sum(file.stat().st_size for file in data.glob("postgres/base/*/*"))
