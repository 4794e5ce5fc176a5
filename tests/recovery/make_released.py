"""Writes what a release stores to `durability/released/`, for the tests of later builds.

    python recovery/make_released.py BINARY VERSION [server] [cluster]

`server` is a killed server with its backups and an archive, and `cluster` three killed nodes.
VERSION must be in `released_work.RELEASES`.
"""

# The helpers are found only once pytest's paths are set.
# ruff: noqa: E402

from __future__ import annotations

import asyncio
import configparser
import json
import os
import pathlib
import re
import shutil
import socket
import subprocess
import sys
import tarfile
import time
from typing import Any

TESTS = pathlib.Path(__file__).resolve().parents[1]
PYTEST = configparser.ConfigParser()
PYTEST.read(TESTS / "pytest.ini")
sys.path += [str(TESTS / folder) for folder in PYTEST["pytest"]["pythonpath"].split()]

import requests
from temporalio.api.failure.v1 import Failure
from temporalio.client import Client
from temporalio.converter import DataConverter, DefaultFailureConverter, PayloadConverter

import archives
from released import HERE, fill, look
from released_work import RELEASES, Release, Work, digest, stored_cluster
from support import harness

# Some rows are in the database, and some in the log alone.
SETTINGS = {"EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "500"}
BACKUP_INTERVAL_MS = 200
# The data records the locations of its stores, so they are the same on every machine.
DIRECTORY = pathlib.Path("/tmp/everspan-release")


class FailuresWithoutTraces(DefaultFailureConverter):
    """Stack traces would put this machine's paths into the data."""

    def to_failure(
        self, exception: BaseException, payload_converter: PayloadConverter, failure: Failure
    ) -> None:
        super().to_failure(exception, payload_converter, failure)
        failure.stack_trace = ""


async def leave_runs(address: str) -> dict[str, Any]:
    converter = DataConverter(failure_converter_class=FailuresWithoutTraces)
    client = await Client.connect(address, identity="worker", data_converter=converter)
    await fill(client)
    return await look(client)


def download_backup(server: harness.Process, to: pathlib.Path) -> None:
    url = f"http://{server.http}/ui/default/cluster/backup"
    with requests.Session() as browser:
        form = dict(re.findall(r'hidden" name="(.*?)" value="(.*?)"', browser.get(url).text))
        response = browser.post(url, form)
        response.raise_for_status()
        to.write_bytes(response.content)


def write_archive(directory: pathlib.Path) -> dict[str, str]:
    """Archives some runs, and returns the checksum of each one's history."""
    server = harness.process(directory, directory / "archived")
    server.environment = archives.settings(directory / "archive")
    with server:
        shop = archives.Namespace([server.address], "shop").register()
        runs = [shop.echo(b"paid"), *shop.closed(2)]
        shop.await_archived(len(runs))
        return {f"{run.workflow_id} {run.run_id}": digest(shop, run) for run in runs}


def write_server(directory: pathlib.Path, release: Release) -> tuple[list[str], dict[str, Any]]:
    server = harness.process(directory, directory / "data")
    server.release, server.environment = harness.binary(), dict(SETTINGS)
    parts, facts = ["data", "backup", "one.backup"], {}
    if release.has_permits_and_stores:
        parts += ["continuous", "archive"]
        facts["archived"] = write_archive(directory)
        (directory / "continuous").mkdir()
        server.environment["EVERSPAN_BACKUP_TO"] = str(directory / "continuous")
        server.environment["EVERSPAN_BACKUP_INTERVAL_MS"] = str(BACKUP_INTERVAL_MS)
    with server.killed_afterwards():
        runs, work = asyncio.run(leave_runs(server.address)), Work(server, release)
        work.leave_waiting()
        back_up = ["cluster", "--address", server.address, "backup", "--to", directory / "backup"]
        subprocess.run([harness.binary(), *back_up], check=True)
        download_backup(server, directory / "one.backup")
        time.sleep(10 * BACKUP_INTERVAL_MS / 1_000)
        facts["killed_at"] = work.kill_amid_messages([server])
    (HERE / f"{release.commit}.json").write_text(json.dumps(runs, indent=1, sort_keys=True) + "\n")
    return parts, facts


def write_cluster(directory: pathlib.Path, release: Release) -> tuple[list[str], dict[str, Any]]:
    with stored_cluster(directory, release, SETTINGS) as cluster:
        first = cluster.nodes[0]
        runs, work = asyncio.run(leave_runs(first.address)), Work(first, release)
        work.leave_waiting()
        facts = {"runs": runs, "killed_at": work.kill_amid_messages([*cluster.nodes])}
    return [node.data.name for node in cluster.nodes], facts


def pack(directory: pathlib.Path, parts: list[str], to: pathlib.Path) -> None:
    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        if member.isfile():
            content = (directory / member.name).read_bytes()
            for private in f"{pathlib.Path.home()}/", str(TESTS), f"@{socket.gethostname()}":
                assert private.encode() not in content, f"{member.name} contains {private}"
        return member.replace(uid=0, gid=0, uname="", gname="", deep=False)

    to.parent.mkdir(exist_ok=True)
    with tarfile.open(to, "w:xz", preset=9) as archive:
        for part in parts:
            archive.add(directory / part, part, filter=anonymous)


def main(binary: str, version: str, *kinds: str) -> None:
    os.environ["EVERSPAN_BIN"] = binary
    # Older releases refuse settings that they lack.
    harness.SETTINGS.clear()
    release = RELEASES[version]
    for kind in kinds:
        write, folder = {"server": (write_server, ""), "cluster": (write_cluster, "clusters")}[kind]
        DIRECTORY.mkdir()
        try:
            parts, facts = write(DIRECTORY, release)
            (DIRECTORY / "facts.json").write_text(json.dumps(facts))
            pack(DIRECTORY, [*parts, "facts.json"], HERE / folder / f"{release.commit}.tar.xz")
        finally:
            shutil.rmtree(DIRECTORY)


if __name__ == "__main__":
    main(*sys.argv[1:])
