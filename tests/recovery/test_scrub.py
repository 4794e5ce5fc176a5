"""The bytes of a deleted run leave the files of quiet nodes."""

from __future__ import annotations

import pathlib
import re
import secrets

import pytest
from temporalio.client import Client

from sites import Site, Sites, await_listed, begin
from support.harness import Process
from support.polling import until
from support.stored import stored_case

pytestmark = pytest.mark.everspan

OFTEN = {
    "EVERSPAN_STORAGE_SCRUB_INTERVAL_MS": "2000",
    "EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "100",
}
# It is the run's ID, and in its input and its memo. The stored case `deleted-secret` has it too.
SECRET = "xubm0i6jC7EY-U9Io"


def holders(*members: Process) -> list[pathlib.Path]:
    def may_have(path: pathlib.Path) -> bool:
        try:
            return SECRET.encode() in path.read_bytes()
        except FileNotFoundError:
            # A newer file may have its content.
            return True

    paths = [path for member in members if member.data_dir for path in member.data_dir.rglob("*")]
    return [path for path in paths if not path.is_dir() and may_have(path)]


def await_gone(*members: Process) -> None:
    until(lambda: not holders(*members), lambda: f"{holders(*members)}\n{members[0].tail(10)}")


async def store_secret(site: Site, *members: Process) -> None:
    await begin(site, "kept")
    client = await Client.connect(site.address)
    text = SECRET + secrets.token_hex(2_000)
    await client.start_workflow("T", text, id=SECRET, task_queue="q", memo={"who": SECRET})
    until(
        lambda: all(any("rows.db" in path.name for path in holders(m)) for m in members),
        lambda: f"the run is only in {holders(*members)}",
    )


async def test_a_cluster_with_an_absent_node_and_its_standby(sites: Sites) -> None:
    east = sites.site("east", 2, 3, EVERSPAN_BACKUP_TO=str(sites.store), **OFTEN)
    west = sites.site("west", 2, EVERSPAN_STANDBY_OF=str(sites.store), **OFTEN)
    east.start()
    west.start()
    west.await_following()
    await store_secret(east, *east.members, *west.members)
    bases = set(sites.store.glob("bases/**/*"))
    *present, absent = east.members
    absent.kill9()
    east.command("workflow", "delete", "-w", SECRET).check_returncode()
    await_gone(*present, *west.members)
    east.start()
    await_gone(absent)

    east.kill()
    east.start()
    await begin(east, "later")
    await await_listed(west, {"kept", "later"})
    east.does("cluster", "verify")
    assert bases == set(sites.store.glob("bases/**/*")), "the backup lost its place"


async def test_an_overdue_scrub_removes_what_the_released_server_left(sites: Sites) -> None:
    site = sites.site("one", 1, EVERSPAN_LOG_LEVEL="info")
    [node] = site.members
    # Release 0.4.0 has deleted a run, and left its bytes in the files.
    stored_case("deleted-secret", sites.directory)
    node.data_dir = sites.directory / "data"
    assert holders(node)
    (node.data_dir / "everspan.scrubbed").write_text("1000\n")
    site.start()
    await_gone(node)
    node.environment |= OFTEN
    node.restart()
    until(
        lambda: "finished secure deletion in the data directory" in node.log.read_text(), node.tail
    )
    await await_listed(site, {"kept", "later"})


async def test_an_interrupted_scrub_continues(sites: Sites) -> None:
    site = sites.site("one", 1, **OFTEN)
    [node] = site.members
    site.start()
    node.stop()
    assert node.data_dir
    progress = node.data_dir / "everspan.scrubbing"
    (node.data_dir / "everspan.scrubbed").write_text("1000\n")
    # It began in 1970, and has reached page 5 of its second pass.
    progress.write_text("2 2 5\n")
    node.environment["EVERSPAN_LOG_LEVEL"] = "info"
    site.start()
    took_decades = r"finished secure deletion.*seconds\D+\d{10}"
    until(lambda: re.search(took_decades, node.log.read_text()), node.tail)
    until(lambda: not progress.exists(), node.tail)
