"""A promotion leaves no second primary, although the old one has no lease."""

from __future__ import annotations

import pathlib

import grpc
import pytest
from continuous import await_shipped
from google.protobuf.wrappers_pb2 import StringValue

from sites import Site, Sites, await_listed, begin, is_primary
from support.polling import becomes

pytestmark = pytest.mark.everspan


async def two_sites(sites: Sites, kind: str) -> tuple[Site, Site, pathlib.Path]:
    """A primary that has lost its mount of the storage, and its standby or restored copy."""
    mount = sites.directory / "mount"
    mount.symlink_to(sites.store)
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=str(mount))
    setting = "EVERSPAN_STANDBY_OF" if kind == "standby" else "EVERSPAN_BACKUP_TO"
    west = sites.site("west", 1, **{setting: str(sites.store)})
    east.start()
    await begin(east, "first")
    await await_shipped(east.members[0])
    west.start()
    if kind == "restore":
        west.does("cluster", "restore", "--from", str(sites.store))
    await await_listed(west, {"first"})
    mount.unlink()
    assert east.takes_changes() and not west.takes_changes()
    return east, west, mount


@pytest.mark.parametrize("kind", ["standby", "restore"])
async def test_primary_without_its_storage_stops_before_the_promotion(
    sites: Sites, kind: str
) -> None:
    east, west, mount = await two_sites(sites, kind)
    west.does("cluster", "promote")
    assert west.takes_changes() and not east.takes_changes()
    east.members[0].restart()
    assert not east.takes_changes() and not is_primary(east.members[0])
    # The node has made an empty directory in place of the mount.
    mount.rmdir()
    mount.symlink_to(sites.store)
    east.await_role("fenced")


@pytest.mark.parametrize("kind", ["standby", "restore"])
async def test_unreachable_primary_needs_the_operator_s_word(sites: Sites, kind: str) -> None:
    east, west, _ = await two_sites(sites, kind)
    east.kill()
    assert "--old-primary-stopped" in west.refuses("cluster", "promote")
    assert not west.takes_changes()
    west.does("cluster", "promote", "--old-primary-stopped")
    assert west.takes_changes()


async def test_stopped_primary_serves_again_if_nobody_took_over(sites: Sites) -> None:
    """Only the cluster that the request names stops."""
    east, _, mount = await two_sites(sites, "standby")
    with grpc.insecure_channel(east.address) as channel:
        step_down = channel.unary_unary("/everspan.admin.v1.Admin/StepDown")
        with pytest.raises(grpc.RpcError, match="another cluster answers"):
            step_down(StringValue(value="other").SerializeToString())
        assert east.takes_changes()
        step_down(StringValue(value=east.does("cluster", "status")["id"]).SerializeToString())
    assert not east.takes_changes()
    mount.symlink_to(sites.store)
    becomes(east.takes_changes, True)
