"""Draws the script for a schedule: backfills or actions on time, and the moves among them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from random import Random

from generated.acts import (
    Act,
    Await,
    AwaitActions,
    AwaitSkip,
    Backfill,
    Command,
    CreateSchedule,
    DeleteSchedule,
    Release,
    Signal,
    StartWorkers,
    StopWorkers,
)
from generated.interpreter import action_id
from generated.outages import MOVES, UNDOS, draw_outage

BACKFILL_POLICIES = (
    "BUFFER_ALL",
    "SKIP",
    "CANCEL_OTHER",
    "BUFFER_ONE",
    "TERMINATE_OTHER",
    "ALLOW_ALL",
)
# What the other two end depends on how fast workers are.
TIMELY_POLICIES = ("ALLOW_ALL", "SKIP", "BUFFER_ALL", "BUFFER_ONE")
DAY = timedelta(days=1)
LAST_ACTS = [StopWorkers(), Command(is_checked=True)]


def outage(random: Random, letters: str, acts: list[Act]) -> list[Act]:
    """Commands while the workers are stopped. `acts` come before them."""
    return [StopWorkers(), *acts, *draw_outage(random, letters, [], "", []), StartWorkers()]


def draw_timely(random: Random, turn: int) -> list[Act]:
    """A schedule that acts every few seconds, also while it moves."""
    overlap = TIMELY_POLICIES[turn % len(TIMELY_POLICIES)]
    every = timedelta(seconds=random.randint(2, 3))
    jitter = every * random.choice([0, 0.9, 0.9]) if turn else every * 0.9
    # Behind an action that waits at its gate, it is certain which ones are skipped.
    has_gate = overlap in ("SKIP", "BUFFER_ONE")
    limit = {"SKIP": 0, "BUFFER_ONE": 2}.get(overlap, 8)
    create = CreateSchedule(overlap, every, timedelta(0), jitter, has_gate, limit)
    acts: list[Act] = [StartWorkers(), create, AwaitActions(1)]
    acts += outage(random, random.choice(MOVES), [])
    if random.random() < 0.5:
        acts += [AwaitActions(1 if has_gate else 4), *outage(random, random.choice(UNDOS), [])]
    if has_gate:
        acts.append(AwaitSkip())
    if overlap == "SKIP":
        acts += [DeleteSchedule(), Release(0)]
    elif overlap == "BUFFER_ONE":
        acts += [Release(0), AwaitActions(2), Release(1)]
    return [*acts, AwaitActions(limit or 1, are_all=True), *LAST_ACTS]


class BackfillScript:
    """Draws `acts` for a daily schedule whose actions wait at a gate. None is due on time."""

    def __init__(self, random: Random, turn: int) -> None:
        self.random = random
        self.overlap = BACKFILL_POLICIES[turn % len(BACKFILL_POLICIES)]
        self.jitter = timedelta(hours=random.choice([0, 6]))
        now = datetime.now(UTC).replace(second=0, microsecond=0)
        self.next_day = now - 60.5 * DAY
        self.workflow_ids: list[str] = []
        self.running: list[str] = []
        self.buffered: list[str] = []
        self.due = Await([], [])
        phase = timedelta(seconds=self.next_day.timestamp()) % DAY
        self.acts: list[Act] = [StartWorkers()]
        self.acts.append(CreateSchedule(self.overlap, DAY, phase, self.jitter, True, 0))
        self.step([self.backfill(3)], random.choice(MOVES))
        for _ in range(random.randint(2, 5)):
            is_opened = self.running and random.random() < 0.5
            act = self.open_gate() if is_opened else self.backfill(random.randint(1, 3))
            self.step([act], random.choice(MOVES + UNDOS) if random.random() < 0.4 else "")
        while self.running:
            self.step([self.open_gate()], "")
        self.acts += [AwaitActions(0, are_all=True), *LAST_ACTS]

    def step(self, acts: list[Act], letters: str) -> None:
        """Adds acts. The commands of `letters` come before or after workers have seen them."""
        due, self.due = self.due, Await([], [])
        if not letters:
            self.acts += [*acts, due]
        elif self.random.random() < 0.5:
            self.acts += [*outage(self.random, letters, acts), due]
        else:
            self.acts += [*acts, due, *outage(self.random, letters, [])]

    def backfill(self, days: int) -> Backfill:
        ends_other = self.overlap.endswith("_OTHER")
        # Which of several would begin before the next one ends it is a matter of time.
        times = [self.next_day + day * DAY for day in range(1 if ends_other else days)]
        self.next_day = times[-1] + 2 * DAY
        for workflow_id in map(action_id, times):
            self.workflow_ids.append(workflow_id)
            if ends_other and self.running:
                self.due.closed.append(self.running.pop())
            if self.overlap == "ALLOW_ALL" or not self.running:
                self.begin(workflow_id)
            elif self.overlap == "BUFFER_ALL" or (
                self.overlap == "BUFFER_ONE" and not self.buffered
            ):
                self.buffered.append(workflow_id)
        margin = timedelta(minutes=1)
        return Backfill(times[0] - margin, times[-1] + self.jitter + margin)

    def begin(self, workflow_id: str) -> None:
        self.running.append(workflow_id)
        self.due.effects.append(workflow_id)

    def open_gate(self) -> Signal:
        workflow_id = self.running.pop(self.random.randrange(len(self.running)))
        self.due.closed.append(workflow_id)
        if self.buffered:
            self.begin(self.buffered.pop(0))
        return Signal(workflow_id, "open", workflow_id)
