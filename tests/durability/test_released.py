"""Data that a released build stored opens whole in this one, also when it moves to SQLite."""

from __future__ import annotations

import asyncio
import collections
import json
import os
import pathlib
import subprocess
import tarfile
from typing import Any

import pytest
from temporalio.client import Client

from ancestry import assert_found_by_ancestors_and_start
from released import HERE, go_on, look
from support import harness

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("EVERSPAN_ADDRESS") and not os.environ.get("EVERSPAN_BIN")),
    reason="a running server is tested: its data is its own",
)

RELEASES = sorted(path.name.removesuffix(".tar.xz") for path in HERE.glob("*.tar.xz"))
IN_SLED = "45ea05b"
# The archive of the first release has no backup.
WITH_BACKUP = [commit for commit in RELEASES if commit != IN_SLED]


def unpack(commit: str, to: pathlib.Path) -> dict[str, Any]:
    """Returns what that release read from its data."""
    with tarfile.open(HERE / f"{commit}.tar.xz") as archive:
        archive.extractall(to, filter="data")
    return json.loads((HERE / f"{commit}.json").read_text())


async def assert_counts(client: Client) -> None:
    """Releases stored no sums for counts and no index of parents, so shards derive them."""
    listed = collections.Counter([run.workflow_type async for run in client.list_workflows()])
    assert (await client.count_workflows()).count == listed.total() > 0
    for kind, number in listed.items():
        assert (await client.count_workflows(f"WorkflowType = '{kind}'")).count == number
    await assert_found_by_ancestors_and_start(client)


@pytest.mark.parametrize(
    ("commit", "engine"),
    [*((commit, "auto") for commit in RELEASES), (IN_SLED, "sled"), (IN_SLED, "sqlite")],
)
async def test_released(commit: str, engine: str, tmp_path: pathlib.Path) -> None:
    wanted = unpack(commit, tmp_path)
    rows = tmp_path / "data" / "store" / "rows.db"
    wants_sqlite = engine != "sled"
    own = harness.process(tmp_path, tmp_path / "data")
    own.environment = {"EVERSPAN_STORAGE_ENGINE": engine}
    with own.killed_afterwards():
        assert await look(await Client.connect(own.address)) == wanted
        own.restart()
        client = await Client.connect(own.address)
        assert await look(client) == wanted
        assert rows.exists() == wants_sqlite, own.tail()
        assert not list((tmp_path / "data").glob("store.*")), "nothing is left of the move"
        await asyncio.wait_for(go_on(client), 60)
        await assert_counts(client)


@pytest.mark.parametrize("commit", WITH_BACKUP)
@pytest.mark.parametrize("shards", ["4", "3"])
async def test_released_backup(commit: str, shards: str, tmp_path: pathlib.Path) -> None:
    wanted = unpack(commit, tmp_path)
    own = harness.process(tmp_path, tmp_path / "restored")
    own.environment = {"EVERSPAN_SHARDS_COUNT": shards}
    with own.killed_afterwards():
        command = [harness.binary(), "cluster", "--address", own.address, "restore"]
        subprocess.run([*command, "--from", tmp_path / "backup"], check=True, timeout=60)
        subprocess.run([*command[:-1], "promote"], check=True, timeout=60)
        client = await Client.connect(own.address)
        assert await look(client) == wanted
        await asyncio.wait_for(go_on(client), 60)
        await assert_counts(client)
