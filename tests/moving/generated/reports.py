"""What must hold of the servers and the report after an undisturbed command."""

from __future__ import annotations

from generated.acts import Command
from generated.importer import Ending, Importer
from generated.sites import Violation


def require(holds: object, what: str) -> None:
    if not holds:
        raise Violation(what)


async def check(
    importer: Importer, command: Command, ending: Ending, workflow_ids: list[str]
) -> None:
    """Raises a Violation if the command has left something that it should not, or kept quiet."""
    require(len(ending.reports) == len(importer.old.namespaces), "a namespace has no report")
    workflow_ids = [*{*workflow_ids, *await importer.old.listed_runs()}]
    there = set(await importer.old.open_runs(workflow_ids))
    here = set(await importer.new.open_runs(workflow_ids))
    named = {refusal["workflow_id"] for refusal in ending.entries("refusals")}
    require(not there & here, f"open on both servers: {there & here}")
    require(not ending.entries("faults"), "the report has faults")
    require(not ending.entries("schedule_faults"), "the report has faults of schedules")
    refused = [*named, *ending.entries("refused_schedules")]
    require((ending.code == 0) == (not refused), f"exit code {ending.code} with refusals {refused}")
    if command.is_undo:
        return
    require(there == named, f"{there} are left on the old server, and the report names {named}")
    require(there <= set(command.may_stay), f"{there - set(command.may_stay)} could have moved")
    require(not ending.entries("refused_schedules"), "the schedule could have moved")
