"""No ordinary step makes two primaries, or takes a store from a cluster that still needs it."""

from __future__ import annotations

import asyncio
import json
import os
import pathlib
import shutil
import signal
import subprocess
import threading
import time

import pytest
import requests
from continuous import await_shipped
from temporalio.api.workflowservice.v1 import GetClusterInfoRequest
from temporalio.client import Client

import nodes
from archives import Clock, Namespace, series, settings
from sites import (
    Site,
    Sites,
    await_heartbeats,
    await_listed,
    balancer,
    begin,
    is_primary,
    listed,
    newest,
    own_sites,
    primary_with_standbys,
)
from support import harness, stores
from support.harness import run_everspan
from support.polling import becomes, eventually, until
from support.timing import long_case
from support.tools import last_release

pytestmark = [pytest.mark.everspan, pytest.mark.overlap(sites=own_sites)]

TAKING_CHARGE = [("cluster", "promote"), ("backup", "take-over")]


def behind_a_mount(sites: Sites, site: Site) -> pathlib.Path:
    """Lets a primary reach the store through a link, which stands for a mount."""
    mount = sites.directory / "mount"
    mount.symlink_to(sites.store)
    site.members[0].environment["EVERSPAN_BACKUP_TO"] = str(mount)
    site.members[0].restart()
    # Meanwhile it reads the standby's record.
    await_heartbeats(sites.store / "heartbeats", 4)
    return mount


async def test_an_empty_cluster_takes_nothing_over(sites: Sites) -> None:
    east, west = await primary_with_standbys(sites, "west")
    empty = sites.site("empty", 1, EVERSPAN_BACKUP_TO=str(sites.store))
    empty.start()
    assert not empty.takes_changes() and empty.status()["role"] == "blocked"
    for command in TAKING_CHARGE:
        assert "seems to be alive" in empty.refuses(*command)
    assert "seems to be alive" in west.refuses("cluster", "promote"), "although it is idle"
    east.kill()
    for command in TAKING_CHARGE:
        assert "has none of the data" in empty.refuses(*command)

    # Even the flag costs no data: the standby keeps it, and can take the store back.
    assert empty.does("cluster", "promote", "--accept-loss")["took_backup"]
    assert empty.takes_changes()
    west.await_status(lambda status: "keeps its data" in status["detail"])
    west.does("cluster", "promote", "--accept-loss")
    empty.await_role("fenced")
    assert await listed(west) == {"first"}


async def test_founders_that_failed_still_check_the_store(sites: Sites) -> None:
    await primary_with_standbys(sites)
    new = sites.site("new", 1, count=3, EVERSPAN_BACKUP_TO=str(sites.store))
    # They create the cluster. A refused attribute then ends their start.
    for node in new.members:
        usual = node.environment
        node.environment = usual | {
            "EVERSPAN_SEARCH_ATTRIBUTES_CREATE": "WorkflowId=Int",
        }
        node.spawn()
        node.environment = usual
    until(lambda: sum(node.running for node in new.members) <= 1, lambda: node.tail(20))
    first, second, absent = sorted(new.members, key=lambda node: node.running)
    new.kill()
    for node in (first, second):
        node.spawn()
    for node in (first, second):
        node.await_serving()
        assert not Site([node]).takes_changes()
    absent.spawn()
    for node in new.members:
        node.await_serving()
        assert not Site([node]).takes_changes()
    assert new.status()["role"] == "blocked"


async def test_a_standby_checks_its_configured_limits(sites: Sites) -> None:
    _, west = await primary_with_standbys(sites, "west")
    (node,) = west.members
    limits = "by-attribute=Shop places=1,by-attribute=Shpo places=1"
    node.environment["EVERSPAN_CONCURRENCY_LIMITS_CREATE"] = limits
    node.environment["EVERSPAN_SEARCH_ATTRIBUTES_CREATE"] = "Shop=Keyword"
    west.kill()
    west.start()
    until(lambda: "has no custom search attribute Shpo" in node.log.read_text(), node.tail)
    await await_listed(west, {"first"})
    assert "everspan_configuration_refusals_total 1\n" in node.metrics()


async def test_a_primary_with_a_standby_waits_for_its_mount(sites: Sites) -> None:
    east, west = await primary_with_standbys(sites, "west")
    mount = behind_a_mount(sites, east)
    for role in ("primary", "fenced"):
        east.kill()
        if role == "fenced":
            west.does("cluster", "promote", "--accept-loss")
        mount.unlink()
        mount.mkdir()
        east.start()
        assert not east.takes_changes() and not is_primary(east.members[0])
        assert "a standby may have taken over" in east.refuses("backup", "status")
        assert "mounted" in east.refuses("cluster", "promote")
        # This fails unless the cluster has left the directory empty.
        mount.rmdir()
        mount.symlink_to(sites.store)
        east.await_role(role)
        if role == "primary":
            await begin(east, "second")
            await await_listed(west, {"first", "second"})
            await_heartbeats(sites.store / "heartbeats", 3)


async def test_with_a_lease_no_two_clusters_take_changes_at_once(sites: Sites) -> None:
    east, west = await primary_with_standbys(sites, "west", EVERSPAN_BACKUP_LEASE_MS="6000")
    mount = behind_a_mount(sites, east)
    mount.unlink()
    east.await_role("blocked")
    east.does("cluster", "promote", "--without-fencing")
    await begin(east, "second")
    mount.symlink_to(sites.store)
    await await_listed(west, {"first", "second"})
    await_heartbeats(sites.store / "heartbeats", 3)

    mount.unlink()
    west.does("cluster", "promote", "--accept-loss")
    assert (east.takes_changes(), west.takes_changes()) == (False, True)
    mount.symlink_to(sites.store)
    east.await_role("fenced")


@pytest.mark.parametrize("has_backup", [True, False])
def test_a_fresh_copy_leaves_the_archive_alone(sites: Sites, has_backup: bool) -> None:
    """The original is idle and never stops, so the two differ only in their heartbeats."""
    archive = sites.directory / "archive"
    both = settings(archive) | ({"EVERSPAN_BACKUP_TO": str(sites.store)} if has_backup else {})
    east, copy = sites.site("east", 1, **both), sites.site("copy", 1, **both)
    east.start()
    shop = Namespace([east.address]).register()
    runs = shop.closed(2)
    shop.await_archived(2)
    copy.copy_disk_of(east)
    copy.start()
    trial = Namespace([copy.address], shop.name)
    if has_backup:
        assert not copy.takes_changes()
        copy.await_status(lambda status: "is a copy" in status["detail"])
        assert "not healthy" in copy.refuses("archive", "status", "-n", shop.name)
    else:
        trial.call("DeleteWorkflowExecution", workflow_execution=runs[0])
        becomes(lambda: "is a copy" in trial.status()["problem"], True)
        assert "seems to be alive" in trial.command("take-over").stderr
    assert "seems to be alive" in copy.refuses("cluster", "promote")
    runs += shop.closed(1)
    shop.await_archived(3)
    assert shop.archived() == sorted(run.run_id for run in runs)

    east.kill()
    if has_backup:
        assert "is an older copy" in copy.refuses("cluster", "promote")
    flags = ["--accept-loss"] if has_backup else []
    assert copy.does("cluster", "promote", *flags)["archives"] == [shop.name]
    [later] = trial.closed(1)
    becomes(lambda: later.run_id in trial.archived(), True)


@pytest.mark.parametrize("writer", ["this build", "released"])
async def test_one_command_puts_a_restored_cluster_in_charge(sites: Sites, writer: str) -> None:
    both = settings(sites.directory / "archive") | {"EVERSPAN_BACKUP_TO": str(sites.store)}
    east, new = sites.site("east", 1, **both), sites.site("new", 2, **both)
    if writer == "released":
        east.members[0].release = last_release()
    east.start()
    shop = Namespace([east.address]).register()
    run = shop.echo()
    shop.await_archived(1)
    history = shop.history(run)
    kept, revoked = (
        east.does("keys", "create", "--namespace", shop.name, "--role", "read")["info"]["id"]
        for _ in range(2)
    )
    moment = (await await_shipped(east.members[0]))["manifest"]
    assert east.command("keys", "revoke", revoked).returncode == 0
    await await_shipped(east.members[0])

    new.start()
    new.does("cluster", "restore", "--from", str(sites.store), "--at", str(moment))
    for command in ("promote", "thaw"):
        assert "seems to be alive" in new.refuses("cluster", command)
    assert new.status()["role"] == "frozen"
    east.kill()
    done = new.does("cluster", "promote", "--old-primary-stopped")
    assert (done["took_backup"], done["archives"]) == (True, [shop.name])
    assert is_primary(new.members[0]) and new.does("cluster", "promote")["was_primary"]
    restored = Namespace([new.address], shop.name)
    restored.closed(1)
    restored.await_archived(2)
    assert restored.history(run) == history
    keys = json.dumps(new.does("keys", "list"))
    assert kept in keys and revoked not in keys
    new.await_state("working")
    east.start()
    assert east.status()["role"] == "fenced"


async def test_a_standby_and_a_restored_cluster_are_promoted_at_once(sites: Sites) -> None:
    archive = settings(sites.directory / "archive")
    both = archive | {"EVERSPAN_BACKUP_TO": str(sites.store)}
    east, new = sites.site("east", 1, **both), sites.site("new", 1, **both)
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store), **archive)
    east.start()
    west.start()
    shop = Namespace([east.address]).register()
    shop.echo()
    shop.await_archived(1)
    await await_shipped(east.members[0])
    west.await_following()
    east.kill()
    new.start()
    new.does("cluster", "restore", "--from", str(sites.store))
    promotions = [
        asyncio.to_thread(site.command, "cluster", "promote", "--old-primary-stopped")
        for site in (west, new)
    ]
    done = await asyncio.gather(*promotions)
    assert sorted(one.returncode for one in done) == [0, 1], done
    assert [site.takes_changes() for site in (west, new)] == [not one.returncode for one in done]


async def test_a_restored_cluster_waits_for_the_lease(sites: Sites) -> None:
    lease, mount = {"EVERSPAN_BACKUP_LEASE_MS": "8000"}, sites.directory / "mount"
    mount.symlink_to(sites.store)
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=str(mount), **lease)
    new = sites.site("new", 1, EVERSPAN_BACKUP_TO=str(sites.store), **lease)
    east.start()
    await await_shipped(east.members[0])
    await_heartbeats(sites.store / "heartbeats", 1)
    new.start()
    mount.unlink()
    new.does("cluster", "restore", "--from", str(sites.store))
    new.refuses("cluster", "thaw")
    promotion = asyncio.to_thread(new.does, "cluster", "promote", "--accept-loss")
    promoting = asyncio.create_task(promotion)
    await asyncio.to_thread(becomes, new.takes_changes, True)
    assert not east.takes_changes()
    await promoting


@pytest.mark.parametrize("count", [long_case(0), 3], ids=["single", "cluster"])
async def test_a_standby_and_its_copy_do_not_both_take_an_offer(
    sites: Sites, bucket: stores.Bucket, store_proxy: stores.StoreProxy, count: int
) -> None:
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=bucket.url, **bucket.environment)
    east.start()
    await begin(east, "first")
    west, copy = (
        sites.site(name, 1, count, EVERSPAN_STANDBY_OF=bucket.url, **store_proxy.bucket.environment)
        for name in ("west", "copy")
    )
    west.start()
    await await_listed(west, {"first"})
    west.kill()
    for original, node in zip(west.members, copy.members, strict=True):
        node.environment = original.environment
        Site([node]).copy_disk_of(Site([original]))
    # The copies move to their own addresses while the originals cannot answer.
    for site in (copy, west):
        site.start()
        site.await_following()
    both, held = threading.Barrier(2, timeout=nodes.PATIENCE), []

    def hold(request: stores.Handler) -> None:
        held.append((request.path, request.body))
        both.wait()
        store_proxy.pass_on(request)

    store_proxy.inject(hold, times=2, only="PUT .*/manifests/")
    east.does("cluster", "switch-over", "--timeout", "60s")
    (name, body), (other_name, other_body) = held
    assert name == other_name and body != other_body, "two take-overs race for one number"
    [winner] = until(lambda: [site for site in (west, copy) if site.takes_changes()])
    loser = copy if winner is west else west
    await begin(winner, "later")
    await await_listed(loser, {"first", "later"})
    assert "seems to be alive" in loser.refuses("cluster", "promote")


async def test_a_primary_that_reaches_only_its_archive(sites: Sites) -> None:
    archive, mount = settings(sites.directory / "archive"), sites.directory / "mount"
    mount.symlink_to(sites.store)
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=str(mount), **archive)
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store), **archive)
    east.start()
    west.start()
    shop = Namespace([east.address]).register()
    before, after = shop.closed(2)
    shop.await_archived(2)
    shop.call("DeleteWorkflowExecution", workflow_execution=before)
    shop.await_archived(1)
    await await_shipped(east.members[0])
    west.await_following()
    mount.unlink()
    shop.call("DeleteWorkflowExecution", workflow_execution=after)
    shop.await_archived(0)
    assert "writes its archives" in west.refuses("cluster", "promote")
    east.kill()
    west.does("cluster", "promote", "--accept-loss")
    becomes(Namespace([west.address], shop.name).archived, [after.run_id])


async def test_a_standby_without_its_store_is_not_healthy(sites: Sites) -> None:
    _, west = await primary_with_standbys(sites, "west")
    del west.members[0].environment["EVERSPAN_STANDBY_OF"]
    west.members[0].restart()
    assert "has no backup to follow" in west.refuses("backup", "status")


async def test_a_forgotten_or_dead_standby_shows(sites: Sites) -> None:
    clock = Clock(sites.directory, begins_now=True)
    east, west, north = await primary_with_standbys(sites, "west", "north", **clock.environment)
    east.await_status(lambda status: len(status["standbys"]) == 2 and status["is_healthy"])
    north.kill()
    clock.jump(600)
    becomes(lambda: series(east.members[0], "everspan_standby_silence_seconds") >= 600, True)
    becomes(lambda: "a standby does not follow" in east.refuses("backup", "status"), True)
    becomes(lambda: series(west.members[0], "everspan_standby_lag_seconds") < 60, True)

    east.kill()
    clock.jump(7_200)
    becomes(lambda: series(west.members[0], "everspan_standby_lag_seconds") >= 7_200, True)
    assert "has written nothing to this storage" in west.refuses("cluster", "promote")

    east.members[0].environment["EVERSPAN_BACKUP_TO"] = str(sites.directory / "second")
    east.start()
    west.await_status(lambda status: "has moved or disabled its backup" in status["detail"])
    new = sites.site("new", 1, EVERSPAN_BACKUP_TO=str(sites.store), **clock.environment)
    new.start()
    new.does("cluster", "restore", "--from", str(sites.store))
    for site in (west, new):
        assert "has moved or disabled its backup" in site.refuses("cluster", "promote")


async def test_a_restored_cluster_whose_original_has_gone_on(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    east.members[0].stop()
    new = sites.site("new", 1, EVERSPAN_BACKUP_TO=str(sites.store))
    new.start()
    assert not new.takes_changes(), "it may be the primary without its data directory"
    restored = new.does("cluster", "restore", "--from", str(sites.store))
    new.does("cluster", "thaw")
    assert new.takes_changes() and not is_primary(new.members[0])
    east.start()
    await begin(east, "second")
    new.await_role("blocked")
    east.members[0].stop()
    assert "is an older copy" in new.refuses("cluster", "promote")
    assert (
        new.does("cluster", "promote", "--accept-loss")["moment"][:19] == restored["taken_at"][:19]
    )
    await begin(new, "third")
    assert await listed(new) == {"first", "third"}


@pytest.mark.long
async def test_a_recovered_trial_does_not_replace_its_original(sites: Sites) -> None:
    clock = Clock(sites.directory, begins_now=True)
    east, west = await primary_with_standbys(sites, "west")
    east.await_status(lambda status: status["standbys"])
    west.kill()
    east.members[0].stop()
    trial = sites.site("trial", 1, 3, EVERSPAN_BACKUP_TO=str(sites.store), **clock.environment)
    trial.start()
    trial.does("cluster", "restore", "--from", str(sites.store))
    trial.does("cluster", "thaw")
    trial.does("cluster", "verify")
    trial.kill()
    east.start()
    await begin(east, "second")
    east.members[0].stop()
    clock.jump(600)
    left = trial.members[0]
    assert isinstance(left, nodes.Node)
    recover = ("recover", "--config", left.config, "--left", "1", "--accept-loss")
    run_everspan(*recover, environment=left.environment).check_returncode()
    left.start()
    assert not trial.takes_changes(), "a silent standby counts too"
    assert "is an older copy" in trial.refuses("cluster", "promote")


async def test_a_switch_over_moves_readers_and_keeps_the_retention(sites: Sites) -> None:
    east, west = await primary_with_standbys(sites, "west")
    west.members[0].environment["EVERSPAN_BACKUP_KEEP"] = "1s"
    west.members[0].restart()
    east.await_status(lambda s: s["oldest_moment"] and any(x["manifest"] for x in s["standbys"]))
    before = east.status()
    async with balancer(east, west) as address:
        reader = await Client.connect(address)

        async def cluster_id(client: Client) -> str:
            reply = await client.workflow_service.get_cluster_info(
                GetClusterInfoRequest(), retry=True
            )
            return reply.cluster_id

        async def reads_west() -> bool:
            return await cluster_id(reader) == wanted

        wanted = await cluster_id(await Client.connect(west.address))
        assert not await reads_west()
        await asyncio.to_thread(east.does, "cluster", "switch-over")
        await eventually(reads_west)
    reply = requests.get(f"http://{east.members[0].http}/api/v1/namespaces", timeout=30)
    assert reply.headers["connection"] == "close"

    west.await_status(lambda status: status["oldest_moment"])
    for field in ("oldest_moment", "keep_seconds"):
        assert west.status()[field] == before[field]
    west.members[0].environment["EVERSPAN_BACKUP_KEEP"] = "2s"
    west.members[0].restart()
    west.await_status(lambda status: status["oldest_moment"] > before["oldest_moment"])


async def test_a_distant_and_failing_store(sites: Sites, store_proxy: stores.StoreProxy) -> None:
    url, keys = store_proxy.bucket.url, store_proxy.bucket.environment
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=url, **keys)
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=url, **keys)
    east.start()
    west.start()
    await begin(east, "first")
    shipped = (await await_shipped(east.members[0]))["manifest"]
    west.await_status(lambda status: status["standbys"][0]["manifest"] >= shipped)

    def delay(request: stores.Handler) -> None:
        time.sleep(0.45)
        store_proxy.pass_on(request)

    store_proxy.inject(delay)
    print(east.does("cluster", "switch-over"))
    store_proxy.heal()
    await begin(west, "second")
    await await_listed(east, {"first", "second"})
    west.kill()
    store_proxy.fail(only="PUT .*/probes/", times=8)
    assert east.does("cluster", "promote", "--old-primary-stopped")["epoch"] == 3


async def test_expiry_spares_the_moment_of_a_restore(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    moment = (await await_shipped(east.members[0]))["manifest"]
    new, store = sites.site("new", 1), sites.store
    new.start()
    # The command stops at the first read of this object, for as long as the test likes.
    east.members[0].stop()
    held = max(store.glob("meta/*/*"))
    body = held.read_bytes()
    held.unlink()
    os.mkfifo(held)
    source = ["--from", str(store), "--at", str(moment)]
    words = [harness.binary(), "cluster", "restore", "--address", new.address, *source]
    with subprocess.Popen(words) as restore:
        try:
            until(lambda: any(store.glob("pins/*")), "no pin")
        finally:
            restore.send_signal(signal.SIGKILL)
    held.unlink()
    held.write_bytes(body)

    east.members[0].environment["EVERSPAN_BACKUP_KEEP"] = "1s"
    east.start()
    await begin(east, "second")
    await_heartbeats(store / "heartbeats", 5)
    [pin] = store.glob("pins/*")
    new.does("cluster", "restore", *source)
    assert await listed(new) == {"first"} and list(store.glob("pins/*")) == [pin]
    pin.unlink()
    becomes(lambda: run_everspan("cluster", "restore", "--check", *source).returncode, 1)


@pytest.mark.parametrize("is_forced", [False, long_case(True)])
async def test_a_recovered_cluster_shows_that_it_is_alive(sites: Sites, is_forced: bool) -> None:
    east = sites.site("east", 1, count=3, EVERSPAN_BACKUP_TO=str(sites.store))
    west, left = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store)), east.members[2]
    assert isinstance(left, nodes.Node)
    east.start()
    west.start()
    west.await_following()
    await_heartbeats(sites.store / "heartbeats", 2)
    left.stop()
    lost = {f"lost-{number}" for number in range(20)}
    await begin(east, *lost)
    await await_listed(west, lost)
    recover = ("recover", "--config", left.config, "--left", "3", "--accept-loss")
    # Without its certificate, the command cannot ask the other nodes.
    cut_off = left.environment | {"EVERSPAN_CLUSTER_TLS": str(sites.directory)}
    assert "still writes its backup" in run_everspan(*recover, environment=cut_off).stderr
    east.kill()
    done = run_everspan(*recover, environment=left.environment)
    assert done.returncode == 0 and lost <= set(done.stdout.split()), done
    assert "not complete" not in done.stdout
    left.start()
    assert not Site([left]).takes_changes()
    if is_forced:
        east.does("cluster", "promote", "--without-fencing")
        east.await_state("blocked")
    else:
        promoted = east.does("cluster", "promote")
        assert promoted["took_backup"]
        assert {run["id"] for run in promoted["lost"]["executions"]} == lost
    await_heartbeats(sites.store / "heartbeats", 2)
    assert Site([left]).takes_changes()
    assert "seems to be alive" in west.refuses("cluster", "promote")
    assert east.does("cluster", "promote")["took_backup"] == is_forced
    west.await_status(lambda status: "keeps its data" in status["detail"])


async def test_a_recovery_spares_running_nodes_and_leaves_a_choice(sites: Sites) -> None:
    east = sites.site("east", 1, count=3, EVERSPAN_BACKUP_TO=str(sites.store))
    west, left = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store)), east.members[2]
    assert isinstance(left, nodes.Node)
    east.start()
    west.start()
    west.await_following()
    left.stop()
    recover = ("recover", "--config", left.config, "--left", "3")
    no_store = {name: text for name, text in left.environment.items() if "BACKUP" not in name}
    running = "still run with their data: 1,2"
    assert running in run_everspan(*recover, environment=no_store).stdout
    assert running in run_everspan(*recover, "--accept-loss", environment=no_store).stderr
    await begin(east, "late")
    await await_listed(west, {"late"})
    east.kill()
    # A node that has returned without its disk is no obstacle.
    emptied = east.members[0]
    assert isinstance(emptied, nodes.Node)
    shutil.rmtree(emptied.data)
    emptied.log.write_text("")
    emptied.spawn()
    until(lambda: "waiting for all initial members" in emptied.tail(50), emptied.tail)
    done = run_everspan(*recover, "--accept-loss", environment=left.environment)
    assert "late" in done.stdout.split() and "can still promote" in done.stdout, done
    east.kill()
    last = newest(sites.store)
    for start in (left.start, left.restart):
        start()
        assert not Site([left]).takes_changes() and not is_primary(left)
    east.await_status(lambda status: "is recovered" in status["detail"])
    assert west.does("cluster", "promote", "--old-primary-stopped")["manifest"] == last
    east.await_role("fenced")
    assert await listed(west) == {"late"}
    left.restart()
    unshipped = east.does("cluster", "unshipped")
    assert unshipped["moment"] and unshipped["is_complete"] and not unshipped["executions"]


async def test_a_recovery_without_a_loss_keeps_the_standby(sites: Sites) -> None:
    east = sites.site("east", 1, count=3, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store))
    east.start()
    west.start()
    await begin(east, "first")
    await await_listed(west, {"first"})
    east.await_status(lambda status: status["standbys"])
    # Without the store, the backup stays behind what this gives to every replica.
    away = sites.store.rename(sites.directory / "away")
    east.does("cluster", "verify")
    east.kill()
    away.rename(sites.directory / "store")
    left = east.members[0]
    assert isinstance(left, nodes.Node)
    recover = ("recover", "--config", left.config, "--left", "1", "--accept-loss")
    run_everspan(*recover, environment=left.environment).check_returncode()
    left.start()
    assert not east.takes_changes()
    assert east.does("cluster", "promote")["lost"] is None
    await begin(east, "second")
    await await_listed(west, {"first", "second"})
    run_everspan("backup", "verify", "--from", sites.store).check_returncode()


@pytest.mark.long
async def test_a_recovered_cluster_keeps_its_lease(sites: Sites) -> None:
    store = sites.store
    east = sites.site(
        "east", 1, count=3, EVERSPAN_BACKUP_TO=str(store), EVERSPAN_BACKUP_LEASE_MS="6000"
    )
    left = east.members[0]
    assert isinstance(left, nodes.Node)
    east.start()
    await begin(east, "first")
    await await_shipped(left)
    east.kill()
    away = store.rename(store.with_name("away"))
    recover = ("recover", "--config", left.config, "--left", "1", "--accept-loss")
    assert (
        "Cannot list the lost executions"
        in run_everspan(*recover, environment=left.environment).stdout
    )
    left.start()
    east.await_role("blocked")
    away.rename(store)
    becomes(east.takes_changes, True)
