"""This build opens the servers, clusters, backups and archives that each release has stored."""

from __future__ import annotations

import asyncio
import json
import pathlib
import tarfile
from typing import Any

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.client import Client

import archives
from released import HERE, go_on, look
from released_work import RELEASES, Release, Work, digest, stored_cluster
from sites import Sites
from support import harness
from support.polling import PATIENCE, becomes

pytestmark = pytest.mark.everspan

# The server of 0.1 has no such work.
SERVERS = [version for version in RELEASES if version != "0.1"]
WITH_STORES = [version for version in SERVERS if RELEASES[version].has_permits_and_stores]


def unpack(release: Release, to: pathlib.Path, folder: str = "") -> dict[str, Any]:
    with tarfile.open(HERE / folder / f"{release.commit}.tar.xz") as archive:
        archive.extractall(to, filter="data")
    return json.loads((to / "facts.json").read_text())


async def assert_runs_finish(address: str, runs: dict[str, Any]) -> None:
    client = await Client.connect(address)
    assert await look(client) == runs
    await asyncio.wait_for(go_on(client), PATIENCE)


@pytest.mark.parametrize("version", SERVERS)
def test_killed_server_finishes_its_work(version: str, tmp_path: pathlib.Path) -> None:
    facts = unpack(RELEASES[version], tmp_path)
    with harness.process(tmp_path, tmp_path / "data") as server:
        work = Work(server, RELEASES[version])
        work.finish_waiting()
        work.finish_messages(facts["killed_at"])


@pytest.mark.parametrize("version", [name for name, one in RELEASES.items() if one.cluster_port])
async def test_killed_cluster_finishes_its_work(version: str, tmp_path: pathlib.Path) -> None:
    release = RELEASES[version]
    facts = unpack(release, tmp_path, "clusters")
    with stored_cluster(tmp_path, release) as cluster:
        await assert_runs_finish(cluster.nodes[0].address, facts["runs"])
        work = Work(cluster.nodes[1], release)
        work.finish_waiting()
        work.finish_messages(facts["killed_at"])
        becomes(cluster.causes, set())
        compared = json.loads(cluster.command("verify", "--json").stdout)
        assert {tuple(shard["same"]) for shard in compared} == {(1, 2, 3)}, compared


@pytest.mark.parametrize(
    ("version", "backup"),
    [*((one, "one.backup") for one in SERVERS), *((one, "continuous") for one in WITH_STORES)],
)
async def test_restored_backup_finishes_its_work(version: str, backup: str, sites: Sites) -> None:
    release = RELEASES[version]
    unpack(release, sites.directory)
    site = sites.site("restored", 2)
    site.start()
    site.does("cluster", "restore", "--from", str(sites.directory / backup))
    site.does("cluster", "thaw")
    runs = json.loads((HERE / f"{release.commit}.json").read_text())
    await assert_runs_finish(site.address, runs)
    Work(site.members[0], release).finish_waiting()


@pytest.mark.parametrize("version", WITH_STORES)
def test_attached_archive_has_all_runs_and_takes_more(version: str, tmp_path: pathlib.Path) -> None:
    archived = unpack(RELEASES[version], tmp_path)["archived"]
    [folder] = (path for path in (tmp_path / "archive").iterdir() if (path / "histories").exists())
    server = harness.process(tmp_path, tmp_path / "new")
    server.environment = archives.settings(tmp_path / "archive")
    with server:
        shop = archives.Namespace([server.address], "shop").register(None)
        done = shop.command("attach", str(folder), "-y")
        assert done.returncode == 0, done.stderr
        runs = {name: name.split() for name in archived}
        assert shop.archived() == sorted(run_id for _, run_id in runs.values())
        for name, (workflow_id, run_id) in runs.items():
            run = WorkflowExecution(workflow_id=workflow_id, run_id=run_id)
            assert digest(shop, run) == archived[name]
        shop.closed(1)
        shop.await_archived(len(runs) + 1)
