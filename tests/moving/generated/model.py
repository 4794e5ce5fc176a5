"""Follows programs on paper, so that a script knows what it can do and what it must wait for.

The model judges no outcome: the run on Temporal alone does.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from generated.acts import Answer, Await, End, Signal
from generated.interpreter import attempt_name
from generated.program import Program, Step, is_far


@dataclass(eq=False)
class Workflow:
    """A program under way."""

    program: Program
    parent: Workflow | None = None
    policy: str = ""
    run: int = 0
    # The steps of the run that have not begun.
    ahead: list[Step] = field(default_factory=list)
    # Where it waits. None before a run that begins late.
    step: Step | None = None
    attempt: int = 1
    # The open children of this run.
    children: list[Workflow] = field(default_factory=list)
    # The updates that this run has accepted, and whether each is done.
    updates: dict[str, bool] = field(default_factory=dict)
    # Empty while it is open.
    status: str = ""

    @property
    def id(self) -> str:
        return self.program.workflow_id

    @property
    def waits_for_time(self) -> bool:
        return self.step is None or self.step.kind in ("timer", "retry")

    @property
    def waits_for_client(self) -> bool:
        return self.step is not None and self.step.kind in ("signal", "token")

    def family(self) -> list[Workflow]:
        """It and its open descendants."""
        return [self, *(member for child in self.children for member in child.family())]


class Model:
    """All workflows of a script."""

    def __init__(self) -> None:
        self.workflows: list[Workflow] = []
        self._due = Await([], [])

    @property
    def open(self) -> list[Workflow]:
        return [workflow for workflow in self.workflows if not workflow.status]

    def expect(self, effect: str) -> None:
        """Notes that a side effect is due."""
        self._due.effects.append(effect)

    def take_due(self) -> Await:
        """What has become due since the last call."""
        due, self._due = self._due, Await([], [])
        reopened = {workflow.id for workflow in self.open}
        return Await(due.effects, [closed for closed in due.closed if closed not in reopened])

    def may_stay(self) -> list[str]:
        """The workflows in families that a move has to refuse."""

        def is_obstacle(member: Workflow) -> bool:
            return member.parent is not None and (
                member.policy == "REQUEST_CANCEL" or is_far(member.id) != is_far(member.parent.id)
            )

        families = [top.family() for top in self.open if top.parent is None]
        return [one.id for family in families if any(map(is_obstacle, family)) for one in family]

    def start(self, program: Program, parent: Workflow | None = None, policy: str = "") -> Workflow:
        """Starts a program."""
        workflow = Workflow(program, parent, policy)
        self.workflows.append(workflow)
        if parent:
            parent.children.append(workflow)
        self._begin_run(workflow, program.begins_late)
        return workflow

    def pass_time(self) -> None:
        """Ends every wait for a time."""
        for workflow in self.open:
            if workflow.waits_for_time:
                self._advance(workflow)

    def open_gate(self, workflow: Workflow) -> Signal | Answer | End:
        """Lets a workflow that waits for a client go on. Returns what the client does."""
        step = workflow.step
        assert step
        if workflow.run == len(workflow.program.runs):
            return self.end(workflow, is_cancel=False)
        if step.kind == "signal":
            self._advance(workflow)
            return Signal(workflow.id, "open", step.name)
        fails = workflow.attempt <= step.number
        answer = Answer(workflow.id, attempt_name(step.name, workflow.attempt), fails)
        if fails:
            workflow.attempt += 1
            self.expect(attempt_name(step.name, workflow.attempt))
        else:
            self._advance(workflow)
        return answer

    def end(self, workflow: Workflow, is_cancel: bool) -> End:
        """Cancels or terminates a workflow. Returns what the client does."""
        self._close(workflow, "cancelled" if is_cancel else "terminated")
        return End(workflow.id, is_cancel)

    def _begin_run(self, workflow: Workflow, is_late: bool) -> None:
        program = workflow.program
        runs = [*program.runs, [Step(f"{program.name} idles", "signal")]]
        workflow.ahead, workflow.step, workflow.updates = list(runs[workflow.run]), None, {}
        if not is_late:
            self._advance(workflow)

    def _advance(self, workflow: Workflow) -> None:
        while workflow.ahead:
            step = workflow.step = workflow.ahead.pop(0)
            workflow.attempt = 1
            self.expect(attempt_name(step.name, 1) if step.kind == "token" else step.name)
            if step.child:
                self.start(step.child, workflow, step.policy)
            elif step.kind != "join" or any(one.id == step.joined for one in workflow.children):
                return
        program = workflow.program
        if program.link != "cron" and workflow.run + 1 == len(program.runs):
            self._close(workflow, "failed" if program.fails else "completed")
            return
        self._leave_children(workflow)
        workflow.run += 1
        self._begin_run(workflow, program.link != "continue")

    def _close(self, workflow: Workflow, status: str) -> None:
        workflow.status = status
        self._due.closed.append(workflow.id)
        self._leave_children(workflow)
        if parent := workflow.parent:
            parent.children.remove(workflow)
            if parent.step and parent.step.joined == workflow.id:
                self._advance(parent)

    def _leave_children(self, workflow: Workflow) -> None:
        children, workflow.children = workflow.children, []
        for child in children:
            child.parent = None
            if child.policy != "ABANDON":
                self.end(child, is_cancel=child.policy == "REQUEST_CANCEL")
