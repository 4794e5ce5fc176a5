"""Draws the script for a workflow with its children: its clients, and the moves among them."""

from __future__ import annotations

import itertools
from random import Random

from generated.acts import (
    Act,
    ClientAct,
    Command,
    Point,
    Signal,
    Stale,
    Start,
    StartWorkers,
    StopWorkers,
    Update,
)
from generated.model import Model, Workflow
from generated.outages import MOVES, UNDOS, draw_outage
from generated.program import Program, draw_root, is_far

# What a script has for sure: a feature of its program, or a habit of its clients.
THEMES = ("child", "late twin", "far", "delay", "token", "cron", "continue", "retry", "restart")
CONFLICT_POLICIES = ("FAIL", "USE_EXISTING", "TERMINATE_EXISTING")
REUSE_POLICIES = ("ALLOW_DUPLICATE", "ALLOW_DUPLICATE_FAILED_ONLY", "REJECT_DUPLICATE")
OUTAGES_MAX = 3
PROGRAMS_MAX = 2


def suits(program: Program, theme: str) -> bool:
    """True if the first move finds a program in the state that the theme is about."""
    model = Model()
    root = model.start(program)
    if theme == "far":
        return any(is_far(child.id) for child in root.children)
    if theme == "child":
        model.pass_time()
        return not model.may_stay() and any(one.policy == "TERMINATE" for one in root.children)
    return not (theme and model.may_stay())


class FamilyScript:
    """Draws `acts`, and the `programs` that they start."""

    def __init__(self, random: Random, theme: str) -> None:
        self.random = random
        self.theme = theme
        self.model = Model()
        self.numbers = itertools.count(1)
        self.outages = 0
        self.is_id_fixed = False
        self.programs: list[Program] = []
        self.acts: list[Act] = [StartWorkers()]
        self.acts.append(self.start_next("FAIL", random.choice(REUSE_POLICIES), theme))
        # A note waits for a late beginning, and the first move should not.
        if not self.root.program.begins_late:
            self.await_due()
        self.first_outage()
        self.go_on()
        if theme == "restart" or random.random() < 0.3:
            self.start_after_the_end()
            self.go_on()
        self.acts += [StopWorkers(), Command(is_checked=True)]

    @property
    def workflow_ids(self) -> list[str]:
        return sorted({workflow.id for workflow in self.model.workflows})

    def await_due(self) -> None:
        due = self.model.take_due()
        if due.effects or due.closed:
            self.acts.append(due)

    def pass_time(self) -> None:
        self.model.pass_time()
        self.await_due()

    def go_on(self) -> None:
        """Draws acts until all workflows have closed."""
        while self.model.open:
            is_timed = any(workflow.waits_for_time for workflow in self.model.open)
            chance = self.random.random()
            if self.outages < OUTAGES_MAX and chance < (0.4 if is_timed else 0.2):
                self.outage(self.random.choice(MOVES + UNDOS), *self.draw_unattended())
                continue
            self.pass_time()
            if chance < 0.7:
                self.acts.append(self.draw_progress())
            elif chance < 0.85:
                self.update(self.random.choice(self.model.open))
            else:
                self.acts.append(self.draw_remark(self.random.choice(self.model.open)))
            self.await_due()

    def first_outage(self) -> None:
        """Moves the workflows in the state that the theme is about."""
        if self.theme == "late twin":
            self.leave_a_twin()
        elif self.theme in ("delay", "cron"):
            self.outage(self.random.choice(UNDOS), [], "")
        elif self.theme == "child":
            self.pass_time()
            note = self.repeat_start(has_note=True, reuse="ALLOW_DUPLICATE")
            parent_ends = Point("TerminateWorkflowExecution", 0)
            self.acts += [StopWorkers(), Command(meanwhile=[(parent_ends, Stale(note))])]
            self.outage(self.random.choice(["M", "mM"]), [], "")
        else:
            if self.random.random() < 0.5:
                self.pass_time()
                self.update(self.root)
                self.await_due()
            self.outage(self.random.choice(MOVES), *self.draw_unattended())

    def outage(
        self, letters: str, acts: list[ClientAct], twins: str, may_stay: list[str] | None = None
    ) -> None:
        self.outages += 1
        may_stay = self.model.may_stay() if may_stay is None else may_stay
        self.acts += [StopWorkers(), *draw_outage(self.random, letters, acts, twins, may_stay)]
        self.acts.append(StartWorkers())
        self.await_due()
        for workflow in self.model.open:
            if workflow.updates and self.random.random() < 0.6:
                self.update(workflow)
                self.await_due()

    def leave_a_twin(self) -> None:
        """A client repeats its start at the old address. The workflow ends on the new server
        before the operator repeats the command."""
        self.outages = OUTAGES_MAX
        repeated = self.repeat_start(has_note=False, reuse="ALLOW_DUPLICATE_FAILED_ONLY")
        self.acts += [StopWorkers(), Command(is_checked=True), Stale(repeated)]
        self.acts.append(StartWorkers(is_old_deserted=True))
        self.await_due()
        # Another start under the ID would leave open what the twin repeats.
        self.is_id_fixed = True
        self.go_on()
        self.is_id_fixed = False
        self.acts += [StopWorkers(), Command(twins="end", is_checked=True), StartWorkers()]

    def start_after_the_end(self) -> None:
        """A client uses the ID of the closed workflow again, at either address."""
        reuse = self.random.choice(REUSE_POLICIES)
        conflict = self.random.choice(CONFLICT_POLICIES[:2])
        has_completed = self.root.status == "completed"
        if reuse == "REJECT_DUPLICATE" or (reuse != "ALLOW_DUPLICATE" and has_completed):
            start, twins = Start(self.root.program, self.root.program.name, conflict, reuse), "end"
        else:
            start, twins = self.start_next(conflict, reuse), "run" if has_completed else ""
        if self.random.random() < 0.3:
            self.acts.append(start)
            self.await_due()
        else:
            self.outage(self.random.choice(MOVES), [start], twins, may_stay=[])

    def draw_unattended(self) -> tuple[list[ClientAct], str, list[str]]:
        """What clients do while no worker runs, what the operator says of their twins, and what may
        stay. Workers take these acts in any order, so none of them may hinder another."""
        if self.random.random() < 0.5:
            remarked = self.random.choices(self.model.open, k=self.random.randint(0, 4))
            acts = [self.draw_remark(workflow) for workflow in remarked]
            return acts, self.twins_of(acts), self.model.may_stay()
        self.pass_time()
        may_stay = self.model.may_stay()
        if self.random.random() < 0.3:
            progress = self.draw_progress(ends=0.5)
            return [progress], "replace" if isinstance(progress, Start) else "", may_stay
        workflow = self.random.choice([one for one in self.model.open if one.waits_for_client])
        is_idle = workflow.run == len(workflow.program.runs)
        acts = [
            self.draw_remark(workflow) for _ in range(self.random.randint(0, 2) * (not is_idle))
        ]
        twins = self.twins_of(acts)
        return [*acts, self.model.open_gate(workflow)], twins, may_stay

    def twins_of(self, remarks: list[ClientAct]) -> str:
        """A workflow that has continued as new has another input than a repetition of its start."""
        is_repeated = any(isinstance(act, Start) and not act.note for act in remarks)
        return (
            "end" if is_repeated and self.root.run and self.root.program.link == "continue" else ""
        )

    def draw_progress(self, ends: float = 0.08) -> ClientAct:
        """Opens a gate, or with the chance `ends`, ends or replaces a workflow."""
        if self.random.random() >= ends:
            waiting = [workflow for workflow in self.model.open if workflow.waits_for_client]
            return self.model.open_gate(self.random.choice(waiting))
        may_replace = len(self.programs) < PROGRAMS_MAX and not self.is_id_fixed
        if may_replace and not self.root.status and self.random.random() < 0.5:
            self.model.end(self.root, is_cancel=False)
            return self.start_next("TERMINATE_EXISTING", "ALLOW_DUPLICATE")
        return self.model.end(self.random.choice(self.model.open), self.random.random() < 0.5)

    def draw_remark(self, workflow: Workflow) -> ClientAct:
        """An act that leaves a workflow where it waits."""
        if workflow is self.root and self.random.random() < 0.8:
            return self.repeat_start(self.random.random() < 0.6, self.random.choice(REUSE_POLICIES))
        return Signal(workflow.id, "note", self.note())

    def note(self) -> str:
        name = f"note {next(self.numbers)}"
        self.model.expect(name)
        return name

    def repeat_start(self, has_note: bool, reuse: str) -> Start:
        conflict = "USE_EXISTING" if has_note else self.random.choice(CONFLICT_POLICIES[:2])
        program = self.root.program
        return Start(program, program.name, conflict, reuse, self.note() if has_note else "")

    def start_next(self, conflict: str, reuse: str, feature: str = "") -> Start:
        name = chr(ord("A") + len(self.programs))
        programs = (draw_root(self.random, name, feature) for _ in itertools.count())
        program = next(program for program in programs if suits(program, feature))
        self.programs.append(program)
        self.root = self.model.start(program)
        has_note = self.random.random() < 0.4
        if has_note and conflict == "FAIL":
            conflict = "USE_EXISTING"
        return Start(program, program.name, conflict, reuse, self.note() if has_note else "")

    def update(self, workflow: Workflow) -> None:
        """Sends a new update, lets an accepted one finish, or repeats one that is done."""
        if not workflow.updates or self.random.random() < 0.2:
            name = f"update {next(self.numbers)}"
            workflow.updates[name] = False
            self.model.expect(name)
            self.acts.append(Update(workflow.id, name, wants_result=False))
            return
        name = self.random.choice(list(workflow.updates))
        if not workflow.updates[name]:
            workflow.updates[name] = True
            self.acts.append(Signal(workflow.id, "open", name))
        self.acts.append(Update(workflow.id, name, wants_result=True))
