"""Restores to a moment before an erasure that the cluster's record has forgotten."""

from __future__ import annotations

import pathlib
import struct
import subprocess
import uuid
import zlib

import pytest
from continuous import await_shipped

from archives import Namespace
from sites import Site, Sites, await_listed, begin, listed, own_sites, primary_with_standbys
from support.tools import needs

pytestmark = [pytest.mark.everspan, pytest.mark.overlap(sites=own_sites)]


def record(body: bytes) -> bytes:
    return struct.pack("<BI", 1, zlib.crc32(body)) + body


def page(namespace: bytes, count: int) -> bytes:
    """A namespace's first page of erasures, as a row of a batch."""
    ids = [b"\x10" + number.to_bytes(16, "big") for number in range(1, count + 1)]
    key = b"ze" + namespace + bytes(8)
    head = b"\x10" + namespace + b"\0" + ids[0] + struct.pack("<BH", 251, count)
    value = record(head + b"".join(ids))
    return struct.pack("<II", len(key), len(value)) + key + value


def fill_record(store: pathlib.Path, largest: bytes) -> None:
    """Leaves room for one run in the backup's record."""
    rows = page(largest, 999) + b"".join(page(bytes([n] * 16), 900) for n in range(110))
    for file in store.glob("meta/*/[0-9]*"):
        stored = file.read_bytes()
        start = 12 + int.from_bytes(stored[10:12], "big")
        body = record(
            subprocess.check_output([needs("zstd"), "-dc"], input=stored[start:-4])[5:] + rows
        )
        stored = stored[:6] + struct.pack(">I", len(body)) + stored[10:start]
        stored += subprocess.check_output([needs("zstd"), "-c"], input=body)
        file.write_bytes(stored + struct.pack(">I", zlib.crc32(stored)))


async def test_a_restore_finds_a_forgotten_erasure_or_refuses(sites: Sites) -> None:
    def started(name: str, **settings: str) -> Site:
        site = sites.site(name, 1, **settings)
        site.start()
        return site

    [seed] = await primary_with_standbys(sites)
    await begin(seed, "erased")
    described = Namespace([seed.address], "default").call("DescribeNamespace")
    await await_shipped(seed.members[0])
    seed.kill()
    fill_record(sites.store, uuid.UUID(described.namespace_info.id).bytes)
    east = started("full", EVERSPAN_BACKUP_TO=str(sites.store))
    east.does("cluster", "restore", "--from", str(sites.store))
    east.does("cluster", "promote", "--accept-loss")
    shop, files = Namespace([east.address]).register(None), str(sites.directory / "files")
    shop.start("erased")
    east.does("cluster", "backup", "--to", files)
    moments = [(await await_shipped(east.members[0]))["manifest"]]
    # The second erasure pushes the first out of the record.
    for name in ("default", shop.name):
        east.command("workflow", "erase", "-n", name, "-w", "erased", "-y").check_returncode()
        moments.append((await await_shipped(east.members[0]))["manifest"])

    accept, scratch = "--accept-erased-runs", ["--scratch-dir", str(sites.directory)]
    one = [*scratch, "-n", "default", "--as"]
    early = ["cluster", "restore", "--from", str(sites.store), "--at", str(moments[0])]
    assert east.does(*early, *one, "found")["erased_runs"] == 1
    from_files = ["cluster", "restore", "--from", files, *one, "back"]
    assert accept in east.refuses(*from_files)
    assert east.does(*from_files, accept)["open_workflows"] == 2
    east.kill()
    whole = started("whole")
    whole.does(*early)
    whole.does("cluster", "thaw")
    assert await listed(whole) == {"first"}

    for manifest in sites.store.glob("manifests/*/[0-9]*"):
        if moments[0] < int(manifest.name[:12]) < moments[2]:
            manifest.unlink()
    assert accept in whole.refuses(*early, *one, "back")
    assert whole.does(*early, *scratch, "-n", shop.name, "--as", "shop")["erased_runs"] == 1
    new = started("new")
    assert 'incomplete for ["default"]' in new.refuses(*early)
    assert await listed(new) == set()
    new.does(*early, accept)
    await await_listed(new, {"first", "erased"})


async def test_a_restore_refuses_if_the_newest_record_is_unreadable(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    moment = (await await_shipped(east.members[0]))["manifest"]
    east.command("workflow", "erase", "-n", "default", "-w", "first", "-y").check_returncode()
    await await_shipped(east.members[0])
    east.kill()
    new = sites.site("new", 1)
    new.start()
    early = ["cluster", "restore", "--from", str(sites.store), "--at", str(moment)]
    manifest = max(sites.store.glob("manifests/*/" + "[0-9]" * 12))
    records = [path for path in sites.store.glob("meta/*/[0-9]*") if int(path.name[:12]) > moment]
    whole = manifest.read_bytes()
    for damaged in [manifest], records:
        for path in damaged:
            path.write_bytes(b"damaged")
        for more in [], ["-n", "default", "--as", "back"]:
            assert "record of erasures is unreadable" in new.refuses(*early, *more)
        manifest.write_bytes(whole)
    assert await listed(new) == set()
    assert "erased runs may return" in new.command(*early, "--accept-erased-runs").stderr
    await await_listed(new, {"first"})
