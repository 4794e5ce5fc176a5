"""Does the acts that concern the schedule of a script."""

from __future__ import annotations

from datetime import timedelta

from temporalio.client import (
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleBackfill,
    ScheduleDescription,
    ScheduleHandle,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
    ScheduleState,
)

from generated.acts import (
    AwaitActions,
    AwaitSkip,
    Backfill,
    CreateSchedule,
    DeleteSchedule,
    Release,
    ScheduleAct,
)
from generated.clients import Clients
from generated.interpreter import ACTION, Action, action_time
from generated.sites import QUEUE, WAIT_MAX, await_all

SCHEDULE = "schedule"


async def describe(handle: ScheduleHandle) -> ScheduleDescription:
    """Temporal queries its scheduler for this, which can outlast the SDK's default timeout."""
    return await handle.describe(rpc_timeout=timedelta(seconds=WAIT_MAX))


class ScheduleClient:
    """A client of one schedule, which finds it on either server."""

    def __init__(self, clients: Clients, has_undo: bool) -> None:
        self.clients = clients
        self.has_undo = has_undo
        self.created: CreateSchedule | None = None
        self.is_deleted = False

    @property
    def actions(self) -> list[str]:
        """The IDs of the workflows that have begun, earliest first."""
        effects = self.clients.ledger.effects
        return sorted(name for name in effects if name.startswith(ACTION) and " " not in name)

    def comparable(self, effect: str) -> str:
        """Counts the times of actions from the first one, since each run has its own."""
        if not self.created or not effect.startswith(ACTION):
            return effect
        workflow_id, _, rest = effect.partition(" ")
        number = (action_time(workflow_id) - action_time(self.actions[0])) / self.created.every
        if self.created.limit and self.has_undo:
            # A time that passes during an undo leaves its action to a later one.
            number = self.actions.index(workflow_id)
        return f"{ACTION} {number:g} {rest}".strip()

    async def do(self, act: ScheduleAct) -> None:
        match act:
            case CreateSchedule():
                await self._create(act)
            case Backfill():
                handle = await self._handle()
                await handle.backfill(ScheduleBackfill(act.start, act.end))
                # Temporal answers this once its scheduler has seen the backfill.
                await describe(handle)
            case DeleteSchedule():
                await self._delete()
                self.is_deleted = True
            case Release():
                workflow_id = self.actions[act.number]
                client = (await self.clients.holder(workflow_id)).client(workflow_id)
                await client.get_workflow_handle(workflow_id).signal("open", workflow_id)
            case AwaitSkip():
                before = await self._skipped()

                async def has_not_skipped() -> bool:
                    return await self._skipped() == before and not await self._is_spent()

                await await_all("a skipped action", has_not_skipped)
            case AwaitActions():
                await await_all("actions", lambda: self._lacking(act))

    async def _create(self, act: CreateSchedule) -> None:
        self.created = act
        client = self.clients.old.clients[0]
        schedule = Schedule(
            ScheduleActionStartWorkflow(Action.run, act.has_gate, id=ACTION, task_queue=QUEUE),
            ScheduleSpec(intervals=[ScheduleIntervalSpec(act.every, act.phase)], jitter=act.jitter),
            SchedulePolicy(overlap=ScheduleOverlapPolicy[act.overlap]),
            ScheduleState(limited_actions=act.limit > 0, remaining_actions=act.limit),
        )
        await client.create_schedule(SCHEDULE, schedule)

        async def is_unlisted() -> bool:
            return not [listed async for listed in await client.list_schedules()]

        await await_all("the list of schedules", is_unlisted)

    async def _delete(self) -> None:
        """Deletes the paused original too, or the command would report a lost schedule."""
        original = self.clients.old.clients[0].get_schedule_handle(SCHEDULE)
        if (await describe(original)).schedule.state.paused:
            await (await self._handle()).delete()
        await original.delete()

    async def _handle(self) -> ScheduleHandle:
        """No script pauses a schedule, so one that is paused on the old server has moved."""
        handles = [site.clients[0].get_schedule_handle(SCHEDULE) for site in self.clients.sites]
        return handles[-1] if (await describe(handles[0])).schedule.state.paused else handles[0]

    async def _skipped(self) -> int:
        return (await describe(await self._handle())).info.num_actions_skipped_overlap

    async def _is_spent(self) -> bool:
        """An undo returns a buffered action as a backfill, and takes it off the remaining ones."""
        state = (await describe(await self._handle())).schedule.state
        return state.limited_actions and not state.remaining_actions

    async def _lacking(self, act: AwaitActions) -> object:
        if len(self.actions) < act.count:
            return f"only {self.actions} have begun"
        if not act.are_all:
            return None
        if not self.is_deleted:
            described = await describe(await self._handle())
            if remaining := described.schedule.state.remaining_actions:
                return f"{remaining} remain"
        return [one for site in self.clients.sites for one in await site.open_runs(self.actions)]
