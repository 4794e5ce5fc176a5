"""Plays a script on one server, or on two with the command between them."""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack

from temporalio.api.enums.v1 import PendingActivityState
from temporalio.client import WorkflowExecutionDescription

from generated import reports
from generated.acts import Act, Await, Command, ScheduleAct, Stale, StartWorkers, StopWorkers
from generated.clients import Clients
from generated.importer import Importer
from generated.interpreter import Ledger
from generated.schedules import ScheduleClient
from generated.scripts import Script
from generated.sites import WAIT_MAX, Application, await_all, is_open
from pair import COMMAND_MAX

ACT_MAX = WAIT_MAX + 2 * COMMAND_MAX
STARTED = PendingActivityState.PENDING_ACTIVITY_STATE_STARTED


class Run:
    """Without `new`, the run on Temporal alone."""

    def __init__(self, script: Script, old: Application, new: Application | None = None) -> None:
        self.script = script
        self.old = old
        self.sites = [old, new] if new else [old]
        self.ledger = Ledger()
        self.clients = Clients(old, self.ledger)
        has_undo = any(isinstance(act, Command) and act.is_undo for act in script.acts)
        self.schedule = ScheduleClient(self.clients, has_undo)
        self.journal: list[str] = []
        self.importer = Importer(old, new, self.journal) if new else None
        # The new server has no namespace before the first command.
        self._known = [old]

    @property
    def workflow_ids(self) -> list[str]:
        """Those of the script, and those that its schedule has made up."""
        return sorted({*self.script.workflow_ids, *self.schedule.actions})

    async def play(self) -> dict[str, object]:
        """Returns the outcome: results, answers, and the count of each side effect."""
        began = time.monotonic()
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._stop_workers)
            if self.importer:
                await stack.enter_async_context(self.importer.relayed())
            await self.old.register()
            for number, act in enumerate(self.script.acts):
                self.journal.append(f"{time.monotonic() - began:5.1f} s, act {number}: {act}")
                await asyncio.wait_for(self._do(act, number), ACT_MAX)
            if self.importer:
                ending = await self.importer.verify()
                reports.require(ending.code == 0, "--verify finds a fault at the end")
        ids = self.script.workflow_ids
        results = {f"result of {one}": await self.clients.result(one) for one in ids}
        effects = {self.schedule.comparable(name): n for name, n in self.ledger.effects.items()}
        return {**results, **self.clients.answers, **effects}

    async def states(self) -> list[str]:
        """What each server says of each workflow, for people."""
        lines = []
        for workflow_id in self.workflow_ids:
            runs = await asyncio.gather(
                *(asyncio.wait_for(site.describe(workflow_id), 5) for site in self.sites),
                return_exceptions=True,
            )
            states = [
                f"{run.status.name} {run.run_id}"
                if isinstance(run, WorkflowExecutionDescription)
                else repr(run)
                for run in runs
            ]
            lines.append(f"{workflow_id}: {' | '.join(states)}")
        return lines

    async def _do(self, act: Act, number: int) -> None:
        match act:
            case Await():
                await await_all("side effects", lambda: self._missing(act.effects))
                await await_all("the end of workflows", lambda: self._open(act.closed))
            case StopWorkers():
                await await_all("idle workers", self._busy)
                await self._stop_workers()
            case StartWorkers():
                self.clients.sites = self._known[-1:] if act.is_old_deserted else self._known
                await self.clients.repeat_refused()
                for site in self.clients.sites:
                    site.start_workers(self.ledger)
            case Command():
                await self._command(act)
            case Stale():
                await self.clients.do_stale(act.act)
            case _ if isinstance(act, ScheduleAct):
                await self.schedule.do(act)
            case _:
                await self.clients.do(act, number)

    async def _command(self, command: Command) -> None:
        if not self.importer:
            for _, stale in command.meanwhile:
                await self.clients.do_stale(stale.act)
            return
        await await_all("the old server's list", self._unlisted)
        ending = await self.importer.run(command, self.clients.do_stale)
        if not await self.importer.new.unknown_namespaces():
            self.clients.sites = self._known = self.sites
        if command.is_checked:
            assert ending
            await reports.check(self.importer, command, ending, self.workflow_ids)

    async def _stop_workers(self) -> None:
        await asyncio.gather(*(site.stop_workers() for site in self.sites))

    async def _missing(self, effects: list[str]) -> list[str]:
        return [effect for effect in effects if effect not in self.ledger.effects]

    async def _open(self, workflow_ids: list[str]) -> list[str]:
        holders = {one: await self.clients.holder(one) for one in workflow_ids}
        return [one for one, site in holders.items() if is_open(await site.describe(one))]

    async def _busy(self) -> list[str]:
        """The workflows that have a task for a worker, or have not learnt of a child's end."""
        busy = []
        for site in (site for site in self.sites if site.has_workers):
            runs = await site.open_runs(self.workflow_ids)
            for workflow_id, run in runs.items():
                raw = run.raw_description
                has_activity = any(
                    one.activity_type.name != "hand_out_token"
                    and (one.attempt == 1 or one.state == STARTED)
                    for one in raw.pending_activities
                )
                has_lost_child = any(one.workflow_id not in runs for one in raw.pending_children)
                if raw.HasField("pending_workflow_task") or has_activity or has_lost_child:
                    busy.append(workflow_id)
        return busy

    async def _unlisted(self) -> set[tuple[str, str]]:
        """Where the list of open runs lags. People do not type as fast as this script."""
        runs = await self.old.open_runs(self.workflow_ids)
        listed = await self.old.listed_runs()
        return {(one, run.run_id) for one, run in runs.items()} - set(listed.items())
