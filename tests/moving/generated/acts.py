"""What clients and the operator do in a script."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from generated.program import Program


@dataclass
class Start:
    """Starts a program under ID policies. With a `note`, by signal-with-start."""

    program: Program = field(repr=False)
    name: str
    conflict: str
    reuse: str
    note: str = ""


@dataclass
class Signal:
    """Sends `open` with the name of a gate, or `note` with that of a side effect."""

    workflow_id: str
    signal: str
    name: str


@dataclass
class Answer:
    """Completes an attempt by its task token, or sends a heartbeat and fails it."""

    workflow_id: str
    attempt: str
    fails: bool


@dataclass
class Update:
    """Sends an update, perhaps again, and waits for its acceptance or for its result."""

    workflow_id: str
    name: str
    wants_result: bool


@dataclass
class End:
    """Cancels or terminates a workflow."""

    workflow_id: str
    is_cancel: bool


ClientAct = Start | Signal | Answer | Update | End


@dataclass
class CreateSchedule:
    """Creates the script's schedule on the old server. It has `limit` actions, or any number if
    that is 0."""

    overlap: str
    every: timedelta
    phase: timedelta
    jitter: timedelta
    has_gate: bool
    limit: int


@dataclass
class Backfill:
    """Asks for the actions of a past time."""

    start: datetime
    end: datetime


@dataclass
class DeleteSchedule:
    """Deletes the schedule on each server that has it."""


@dataclass
class Release:
    """Opens the gate of an action, counted from 0 among those that have begun."""

    number: int


@dataclass
class AwaitSkip:
    """Waits until the schedule skips one more action."""


@dataclass
class AwaitActions:
    """Waits until `count` actions have begun. With `are_all`, also until the last has closed."""

    count: int
    are_all: bool = False


ScheduleAct = CreateSchedule | Backfill | DeleteSchedule | Release | AwaitSkip | AwaitActions


@dataclass
class Stale:
    """An act of a client that still has the old address. If the old server refuses it, the client
    repeats it at the right address before the workers start."""

    act: ClientAct


@dataclass
class Await:
    """Waits until side effects have happened and workflows have closed."""

    effects: list[str]
    closed: list[str]


@dataclass
class StopWorkers:
    """Stops all workers."""


@dataclass
class StartWorkers:
    """Starts workers on both servers. With `is_old_deserted`, workers and clients use only the new
    one."""

    is_old_deserted: bool = False


@dataclass
class Point:
    """A moment of a command: `calls` answers after the first one to `rpc`, or after its start."""

    rpc: str
    calls: int


@dataclass
class Command:
    """Runs `everspan import`. A run on Temporal alone does only the acts `meanwhile`."""

    is_undo: bool = False
    twins: str = ""
    kill: Point | None = None
    # Acts whose point does not come follow the command.
    meanwhile: list[tuple[Point, Stale]] = field(default_factory=list)
    # The workflows that a move may refuse.
    may_stay: list[str] = field(default_factory=list)
    # False if clients may have left it something that it cannot settle.
    is_checked: bool = False


Act = ClientAct | ScheduleAct | Stale | Await | StopWorkers | StartWorkers | Command
