"""A move from sled to SQLite that fails at first."""

from __future__ import annotations

import pathlib
import secrets
import shutil

import pytest
from temporalio.client import Client

import harness
from disks import mount, mounted

pytestmark = pytest.mark.everspan


async def test_the_rows_move_once_the_disk_has_grown(tmp_path: pathlib.Path) -> None:
    with mounted(tmp_path / "disk", 512) as disk:
        server = harness.process(tmp_path, disk / "data", ["--shards=1"])
        server.environment = {"EVERSPAN_STORAGE_ENGINE": "sled"}
        with server:
            client = await Client.connect(server.address)
            for n in range(12):
                payload = secrets.token_urlsafe(1 << 20)
                await client.start_workflow("Kept", payload, id=f"w-{n}", task_queue="q")
        mount("-o", f"remount,size={shutil.disk_usage(disk).used + (8 << 20)}", str(disk))
        server.environment = {"EVERSPAN_STORAGE_ENGINE": "sqlite"}
        with server:
            server.await_true(lambda: "once the disk has room" in server.log.read_text())
            mount("-o", "remount,size=512m", str(disk))
            server.await_true(lambda: (disk / "data/store/rows.db").exists())
            server.await_serving()
            client = await Client.connect(server.address)
            assert (await client.count_workflows()).count == 12


@pytest.mark.long
def test_a_move_that_failed_despite_room_is_repeated(tmp_path: pathlib.Path) -> None:
    """The disk takes no more files."""
    with mounted(tmp_path / "disk", 512) as disk:
        server = harness.process(tmp_path, disk / "data", ["--shards=1"])
        server.environment = {"EVERSPAN_STORAGE_ENGINE": "sled"}
        with server:
            files = len(list(disk.rglob("*")))
        mount("-o", f"remount,nr_inodes={files + 3}", str(disk))
        server.environment = {"EVERSPAN_STORAGE_ENGINE": "sqlite"}
        with server:
            server.await_true(lambda: "cannot be moved to SQLite" in server.log.read_text())
            mount("-o", "remount,nr_inodes=1000", str(disk))
            server.await_true(lambda: (disk / "data/store/rows.db").exists(), 120)
            server.await_serving()
