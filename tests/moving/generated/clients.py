"""Does the acts of clients, and keeps the answers that they get."""

from __future__ import annotations

from temporalio.client import WorkflowFailureError, WorkflowUpdateStage
from temporalio.common import WorkflowIDConflictPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import ApplicationError, WorkflowAlreadyStartedError
from temporalio.service import RPCError, RPCStatusCode

from generated.acts import Answer, ClientAct, End, Signal, Start, Update
from generated.interpreter import Interpreter, Ledger, start_options
from generated.sites import QUEUE, Application, is_open

# The identity with which the command terminates runs.
COMMAND = "everspan import"


class Clients:
    """The clients of one run."""

    def __init__(self, old: Application, ledger: Ledger) -> None:
        self.old = old
        # The servers on which they look for a workflow, the old one first.
        self.sites = [old]
        self.ledger = ledger
        self.answers: dict[str, str] = {}
        self._refused: list[ClientAct] = []

    async def holder(self, workflow_id: str) -> Application:
        """The server on which a workflow goes on, or has come to its own end."""
        if len(self.sites) == 1:
            return self.sites[0]
        old, new = self.sites
        here = await new.describe(workflow_id)
        if here is None:
            return old
        if is_open(here):
            return new
        there = await old.describe(workflow_id)
        if there is None or there.run_id == here.run_id:
            return new
        if is_open(there):
            return old
        history = await old.client(workflow_id).get_workflow_handle(workflow_id).fetch_history()
        ended_by = history.events[-1].workflow_execution_terminated_event_attributes.identity
        return new if ended_by == COMMAND or there.close_time < here.close_time else old

    async def result(self, workflow_id: str) -> str:
        """How the latest run of a workflow has ended."""
        site = await self.holder(workflow_id)
        run = await site.describe(workflow_id)
        if run is None or is_open(run):
            return "open" if run else "missing"
        try:
            return repr(await site.client(workflow_id).get_workflow_handle(workflow_id).result())
        except WorkflowFailureError as error:
            return f"{type(error.cause).__name__}: {error.cause}"

    async def do(self, act: ClientAct, number: int) -> None:
        """Does the act with this number in the script, at the right address."""
        site = await self.holder(workflow_id_of(act))
        if answer := await self._send(act, site):
            self.answers[f"act {number}"] = answer

    async def do_stale(self, act: ClientAct) -> None:
        """Does an act at the old address. The answer is not kept: that server knows too little."""
        try:
            if await self._send(act, self.old) == "rejected" and act.note:
                self._refused.append(act)
            # Temporal accepts the cancellation of a closed run, and forgets it.
            if isinstance(act, End) and act.is_cancel:
                if not await self._has_cancel_request(act.workflow_id):
                    self._refused.append(act)
        except RPCError as error:
            # Temporal cannot read the task tokens of Everspan.
            is_unread = isinstance(act, Answer) and error.status == RPCStatusCode.INVALID_ARGUMENT
            if error.status != RPCStatusCode.NOT_FOUND and not is_unread:
                raise
            self._refused.append(act)

    async def repeat_refused(self) -> None:
        """Does at the right address what the old server has refused."""
        refused, self._refused = self._refused, []
        for act in refused:
            await self._send(act, await self.holder(workflow_id_of(act)))

    async def _has_cancel_request(self, workflow_id: str) -> bool:
        run = await self.old.describe(workflow_id)
        return run is not None and run.raw_description.workflow_extended_info.cancel_requested

    async def _send(self, act: ClientAct, site: Application) -> str | None:
        client = site.client(workflow_id_of(act))
        handle = client.get_workflow_handle(workflow_id_of(act))
        match act:
            case Start():
                try:
                    await client.start_workflow(
                        Interpreter.run,
                        task_queue=QUEUE,
                        id_conflict_policy=WorkflowIDConflictPolicy[act.conflict],
                        id_reuse_policy=WorkflowIDReusePolicy[act.reuse],
                        start_signal="note" if act.note else None,
                        start_signal_args=[act.note] if act.note else [],
                        **start_options(act.program),
                    )
                except WorkflowAlreadyStartedError:
                    return "rejected"
                return "accepted"
            case Signal():
                await handle.signal(act.signal, act.name)
            case Answer():
                token = self.ledger.tokens[act.attempt]
                attempt = client.get_async_activity_handle(task_token=token)
                if act.fails:
                    await attempt.heartbeat(act.attempt)
                    await attempt.fail(ApplicationError("declined"))
                else:
                    await attempt.complete(f"the answer to {act.attempt}")
            case Update():
                update = await handle.start_update(
                    "change", act.name, id=act.name, wait_for_stage=WorkflowUpdateStage.ACCEPTED
                )
                return await update.result() if act.wants_result else "accepted"
            case End():
                await (handle.cancel() if act.is_cancel else handle.terminate("by a client"))
        return None


def workflow_id_of(act: ClientAct) -> str:
    return act.program.workflow_id if isinstance(act, Start) else act.workflow_id
