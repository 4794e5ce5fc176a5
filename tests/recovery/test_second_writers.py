"""A store has one writer, also if operators copy directories or race each other."""

from __future__ import annotations

import asyncio
import json
import shutil
import signal

import pytest

from sites import (
    Sites,
    await_listed,
    begin,
    is_primary,
    listed,
    newest,
    own_sites,
    primary_with_standbys,
    switch_over_to_stopped,
)
from support.harness import run_everspan
from support.polling import until

pytestmark = [pytest.mark.everspan, pytest.mark.overlap(sites=own_sites)]


async def test_a_copy_of_the_data_directory_is_blocked(sites: Sites) -> None:
    east, west = await primary_with_standbys(sites, "west")
    copy = sites.site("copy", 1, EVERSPAN_BACKUP_TO=str(sites.store))
    east.members[0].stop()
    copy.copy_disk_of(east)
    east.start()
    await begin(east, "original")
    await await_listed(west, {"first", "original"})

    copy.start()
    assert not copy.takes_changes() and not is_primary(copy.members[0])
    copy.await_status(lambda status: "is a copy, or went back in time" in status["detail"])
    copy.members[0].stop()
    copy.start()
    copy.await_state("blocked")
    await begin(east, "later")
    await await_listed(west, {"first", "original", "later"})
    assert "copying new snapshots" not in east.members[0].log.read_text()

    # A store of its own in between changes nothing.
    for store in (sites.directory / "own", sites.store):
        copy.members[0].stop()
        copy.members[0].environment["EVERSPAN_BACKUP_TO"] = str(store)
        copy.start()
        copy.await_state("blocked" if store == sites.store else "working")

    copy.await_role("blocked")
    assert "seems to be alive" in copy.refuses("backup", "take-over")
    copy.does("cluster", "promote", "--accept-loss")
    east.await_role("blocked")
    copy.await_state("working")
    west.await_status(lambda status: "keeps its data" in status["detail"])
    assert await listed(west) == {"first", "original", "later"}


async def test_only_one_of_two_promotions_succeeds(sites: Sites) -> None:
    east, *standbys = await primary_with_standbys(sites, "west", "north")
    east.members[0].stop()
    last = newest(sites.store)
    for site in standbys:
        site.await_status(lambda status: status["standbys"][0]["manifest"] == last)
    done = await asyncio.gather(
        *(
            asyncio.to_thread(site.command, "cluster", "promote", "--old-primary-stopped")
            for site in standbys
        )
    )
    assert sorted(x.returncode for x in done) == [0, 1], done
    winner, loser = standbys if done[0].returncode == 0 else reversed(standbys)
    await begin(winner, "new")
    await await_listed(loser, {"first", "new"})


async def test_a_wiped_standby_replaces_its_record(sites: Sites) -> None:
    east, west = await primary_with_standbys(sites, "west")
    [old] = until(lambda: east.status()["standbys"])
    west.kill()
    shutil.rmtree(str(west.members[0].data_dir))
    west.start()
    east.await_status(lambda s: any(x["cluster_id"] != old["cluster_id"] for x in s["standbys"]))
    assert len(east.does("backup", "status")["standbys"]) == 1
    east.does("cluster", "switch-over")


async def test_a_standby_that_cannot_follow_names_a_better_one(sites: Sites) -> None:
    east, west, north = await primary_with_standbys(sites, "west", "north")
    west.kill()
    applied = newest(sites.store)
    await begin(east, "second")
    await await_listed(north, {"first", "second"})
    east.members[0].stop()
    for path in sites.store.glob("segments/*/*"):
        if int(path.name[:12]) > applied:
            path.write_bytes(b"damaged")
    west.start()
    advice = f"{north.address} has a restore point"
    until(lambda: advice in west.refuses("cluster", "promote"), west.members[0].tail)


async def test_an_offer_lapses_and_a_stuck_hand_over_is_not_healthy(sites: Sites) -> None:
    east, west = await primary_with_standbys(sites, "west")
    east.await_status(lambda status: [x["lag_seconds"] for x in status["standbys"]] == [0])
    store, before = sites.store, newest(sites.store)
    command = await switch_over_to_stopped(store, east, west, "3s")
    west.kill()
    await asyncio.to_thread(east.await_role, "handing-over")
    until(lambda: newest(store) > before, east.members[0].tail)
    away = store.rename(store.with_name("away"))
    east.await_state("behind")
    assert "neither cluster accepts writes" in east.refuses("backup", "status")
    east.does("cluster", "promote", "--without-fencing")
    await command
    await begin(east, "after")

    # The offer is the newest manifest when the standby returns.
    east.members[0].send(signal.SIGSTOP)
    away.rename(store)
    west.start()
    west.await_status(lambda status: status["standbys"][0]["manifest"] == newest(store))
    east.members[0].send(signal.SIGCONT)
    await await_listed(west, {"first", "after"})
    assert (east.status()["role"], west.status()["role"]) == ("primary", "standby")

    # Commands that a standby cannot do say so before they read the backup.
    names = ("--namespace", "default", "--as", "again")
    assert "is a standby" in west.refuses("cluster", "restore", "--from", "nowhere", *names)
    assert "is a standby" in west.refuses("stuck")


async def test_a_key_retires_in_place(sites: Sites) -> None:
    keys, only_new = sites.directory / "keys", sites.directory / "only-new"
    old, new = (run_everspan("backup", "new-key").stdout for _ in range(2))
    keys.write_text(old)
    east = sites.site(
        "east", 2, EVERSPAN_BACKUP_TO=str(sites.store), EVERSPAN_BACKUP_KEY_FILE=str(keys)
    )
    east.start()
    await begin(east, "under-the-old-key")
    east.await_state("working")

    def backup(command: str, file: object):
        return run_everspan("backup", command, "--json", "--from", sites.store, "--key-file", file)

    first = json.loads(backup("list", keys).stdout)["ranges"][0]["first"]
    only_new.write_text(new + old)
    assert "no cluster writes with key" in backup("reencrypt", only_new).stderr
    only_new.replace(keys)
    until(lambda: backup("reencrypt", keys).returncode == 0, east.members[0].tail)
    only_new.write_text(new)
    again = json.loads(backup("reencrypt", only_new).stdout)
    assert (again["rewritten"], again["unreadable"]) == (0, []) and again["unchanged"] > 3
    source = ("--from", sites.store, "--key-file", only_new)
    run_everspan("cluster", "restore", "--check", "--at", str(first), *source).check_returncode()
    only_new.replace(keys)
    before = newest(sites.store)
    await begin(east, "without-the-old-key")
    until(lambda: newest(sites.store) > before, east.members[0].tail)
    east.await_state("working")


async def test_a_removed_key_brings_new_bases(sites: Sites) -> None:
    keys = sites.directory / "keys"
    old, new = (run_everspan("backup", "new-key").stdout for _ in range(2))
    keys.write_text(old)
    east = sites.site(
        "east", 2, EVERSPAN_BACKUP_TO=str(sites.store), EVERSPAN_BACKUP_KEY_FILE=str(keys)
    )
    east.start()
    await begin(east, "under-the-old-key")
    east.await_state("working")
    keys.write_text(new + old)
    before = newest(sites.store)
    await begin(east, "under-the-new-key")
    until(lambda: newest(sites.store) > before, east.members[0].tail)
    await begin(east, "the-newest-manifest-has-the-new-key")
    until(lambda: newest(sites.store) > before + 1, east.members[0].tail)
    keys.write_text(new)

    def verify() -> str:
        done = run_everspan(
            "cluster", "restore", "--check", "--from", sites.store, "--key-file", keys
        )
        return done.stderr if done.returncode else ""

    until(lambda: not verify(), verify)
    east.await_state("working")

    # The list begins with the first moment that restores.
    source = ("--from", sites.store, "--key-file", keys)
    done = run_everspan("backup", "list", "--json", *source)
    assert done.returncode == 0, done.stderr
    listing = json.loads(done.stdout)
    [refused], first = listing["refused"], listing["ranges"][0]["first"]
    assert refused["first"] == 1 and before < refused["last"] < first
    assert f"encrypted with key {old.split()[-1]}" in refused["reason"]
    for moment, code in ((refused["last"], 1), (first, 0)):
        done = run_everspan("cluster", "restore", "--check", "--at", str(moment), *source)
        assert done.returncode == code, done.stderr
    text = run_everspan("backup", "list", *source).stdout
    assert f"restore points 1-{refused['last']} cannot be restored" in text
    keys.with_name("old").write_text(old)
    done = run_everspan("backup", "list", *source[:-1], keys.with_name("old"))
    assert done.returncode == 1 and "the newest restore points cannot be restored" in done.stderr

    # Without the key of the newest manifest, the status names the ways on.
    keys.write_text(run_everspan("backup", "new-key").stdout)
    east.await_status(lambda status: "set a new prefix" in json.dumps(status))
