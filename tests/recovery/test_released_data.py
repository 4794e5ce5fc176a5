"""This build opens the last release's data directory and each kind of its backups."""

from __future__ import annotations

import contextlib
import pathlib
import re
import subprocess
from typing import Any

import pytest
import requests
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    WorkflowFailureError,
)

from helpers import working
from released import FOREVER, QUEUE, Echo, Waits, look, text
from sites import Site, Sites, await_listed, begin
from support.concurrency_limits import Limits
from support.polling import PATIENCE
from support.tools import last_release

pytestmark = pytest.mark.everspan

HOLDERS, WAITERS = ["holder-0", "holder-1"], ["waiter-0", "waiter-1", "waiter-2"]


async def fill(site: Site) -> None:
    """Leaves closed runs, a schedule and a full limit. Nothing changes by itself afterwards."""
    client, limits = await Client.connect(site.address), Limits(site.members[0].http)
    limits.set(len(HOLDERS), workflow_type="Waits")
    async with working(client, QUEUE, [Echo, Waits], max_cached_workflows=0):
        for value in "fail", "small", text(300_000):
            with contextlib.suppress(WorkflowFailureError):
                await client.execute_workflow(Echo.run, value, id="closed", task_queue=QUEUE)
        for name in HOLDERS:
            holder = await client.start_workflow(Waits.run, "signal", id=name, task_queue=QUEUE)
            await holder.execute_update(Waits.ask, "asked")
    for count, name in enumerate(WAITERS, start=1):
        waiter = await client.start_workflow(Waits.run, "signal", id=name, task_queue=QUEUE)
        await waiter.signal(Waits.tell, "asked")
        limits.await_gate(len(HOLDERS), count, workflow_type="Waits")
    action = ScheduleActionStartWorkflow(Echo.run, "", id="scheduled", task_queue=QUEUE)
    every = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=FOREVER)])
    await client.create_schedule("schedule", Schedule(action=action, spec=every))


def gate_members(site: Site) -> tuple[list[str], list[str]]:
    """The limit's holders, and its waiters in order."""
    limits = Limits(site.members[0].http)
    gate = limits.await_gate(len(HOLDERS), len(WAITERS), workflow_type="Waits")
    holders, waiters = ([run["workflowId"] for run in gate[key]] for key in ("holders", "waiters"))
    return sorted(holders), waiters


def download_backup(site: Site, to: pathlib.Path) -> None:
    url = f"http://{site.members[0].http}/ui/default/cluster/backup"
    with requests.Session() as browser:
        form = dict(re.findall(r'hidden" name="(.*?)" value="(.*?)"', browser.get(url).text))
        to.write_bytes(browser.post(url, form).content)


async def assert_whole(site: Site, runs: dict[str, Any]) -> None:
    """The site has these runs and the limit's queue, and the open runs can finish."""
    client = await Client.connect(site.address)
    assert await look(client) == runs
    assert gate_members(site) == (HOLDERS, WAITERS)
    async with working(client, QUEUE, [Waits], max_cached_workflows=0):
        for handle in map(client.get_workflow_handle, HOLDERS + WAITERS):
            await handle.signal(Waits.tell, "end")
            assert await handle.result() == ["asked", "end"]
    Limits(site.members[0].http).await_gate(0, 0, workflow_type="Waits")


async def test_data_backups_and_limits_open_whole(sites: Sites) -> None:
    old = sites.site("old", 2, EVERSPAN_BACKUP_TO=str(sites.store))
    standby = sites.site("standby", 2, EVERSPAN_STANDBY_OF=str(sites.store))
    [node] = old.members
    node.release = last_release()
    old.start()
    standby.start()
    await fill(old)
    assert gate_members(old) == (HOLDERS, WAITERS)
    # Once the standby lists this run, the continuous backup has everything before it.
    await begin(old, "last")
    await await_listed(standby, {"closed", "last", *HOLDERS, *WAITERS})
    runs = await look(await Client.connect(old.address))
    directory, file = sites.directory / "full", sites.directory / "one.backup"
    back_up = ["cluster", "backup", "--address", old.address, "--to", str(directory)]
    subprocess.run([last_release(), *back_up], check=True, timeout=PATIENCE)
    download_backup(old, file)
    old.kill()

    for backup in directory, file, sites.store:
        restored = sites.site(f"from-{backup.name}", 2)
        restored.start()
        restored.does("cluster", "restore", "--from", str(backup))
        restored.does("cluster", "thaw")
        await assert_whole(restored, runs)
        restored.kill()

    node.release = None
    old.start()
    old.await_role("primary")
    await assert_whole(old, runs)
    await begin(old, "upgraded")
    await await_listed(standby, {"closed", "last", "upgraded", *HOLDERS, *WAITERS})
