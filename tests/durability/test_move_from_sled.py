"""The move from sled to SQLite: its obstacles, and a downgrade after it."""

from __future__ import annotations

import pathlib
import secrets
import shutil

import pytest
from temporalio.client import Client

from disks import mount, mounted
from support import harness
from support.tools import last_release

pytestmark = pytest.mark.everspan


async def add_workflow(server: harness.Process, **settings: str) -> int:
    """Runs the server for one more workflow, and returns how many it has."""
    server.environment = {f"EVERSPAN_{name.upper()}": value for name, value in settings.items()}
    with server:
        client = await Client.connect(server.address)
        await client.start_workflow("Kept", id=secrets.token_hex(), task_queue="q")
        return (await client.count_workflows()).count


@pytest.mark.parametrize("is_link", [False, True])
async def test_rows_on_a_disk_of_their_own_stay(tmp_path: pathlib.Path, is_link: bool) -> None:
    server = harness.process(tmp_path, tmp_path / "data", ["--shards=1"])
    await add_workflow(server, storage_engine="sled")
    store = tmp_path / "data/store"
    rows = store.rename(tmp_path / "rows")
    with mounted(tmp_path / "disk" if is_link else store, 512) as disk:
        shutil.copytree(rows, disk, dirs_exist_ok=True)
        if is_link:
            store.symlink_to(disk)
        assert [await add_workflow(server), await add_workflow(server)] == [2, 3]
        assert not (store / "rows.db").exists() and not list(store.parent.glob("store.*"))
        assert server.log.read_text().count("the data is in sled") == 3
        assert "restarts to move" not in server.log.read_text()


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
        server.environment = {}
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


async def test_the_last_release_reads_the_moved_rows(tmp_path: pathlib.Path) -> None:
    old, new = (harness.process(tmp_path, tmp_path / "data", ["--shards=1"]) for _ in range(2))
    old.release = last_release()
    await add_workflow(old, storage_engine="sled", cluster_protocol_max="17")
    assert await add_workflow(new, cluster_protocol_max="17") == 2
    assert (tmp_path / "data/store/rows.db").exists()
    assert await add_workflow(old) == 3
