"""What a generated workflow does, and how a seed draws it."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from random import Random

ROOT = "root"
# Begins the IDs of workflows in the second namespace.
FAR = "far-"
CLOSE_POLICIES = ("TERMINATE", "TERMINATE", "ABANDON", "ABANDON", "REQUEST_CANCEL")
DEPTH_MAX = 2


@dataclass
class Step:
    """A step begins with a side effect that has its name. Then, by `kind`:

    signal  waits for a signal with its name
    token   is an activity that a client completes by its task token, after `number` failures
    timer   sleeps for `number` seconds
    retry   is an activity that fails, and is repeated after `number` seconds
    child   starts `child` with the parent close policy `policy`
    join    waits for the child with the workflow ID `joined`
    """

    name: str
    kind: str
    number: int = 0
    policy: str = ""
    joined: str = ""
    child: Program | None = None


@dataclass
class Program:
    """A chain of runs. `link` leads from one to the next: continue, retry or cron."""

    name: str
    workflow_id: str
    runs: list[list[Step]] = field(default_factory=list)
    link: str = "continue"
    # The time before each run of a cron workflow, and between the attempts of one with retries.
    pause_seconds: int = 0
    delay_seconds: int = 0
    # True if the last run fails.
    fails: bool = False

    @property
    def begins_late(self) -> bool:
        """True if the first workflow task has to wait."""
        return self.link == "cron" or self.delay_seconds > 0

    def lines(self) -> list[str]:
        """The program for people."""
        lines = [
            f"{self.name} as {self.workflow_id}: link={self.link} pause={self.pause_seconds} "
            f"delay={self.delay_seconds} fails={self.fails}"
        ]
        for step in itertools.chain(*self.runs):
            lines.append(f"  {step.name}: {step.kind} {step.number or step.policy or step.joined}")
            if step.child:
                lines += [f"    {line}" for line in step.child.lines()]
        return lines


def is_far(workflow_id: str) -> bool:
    """True for a workflow in the second namespace."""
    return workflow_id.startswith(FAR)


def draw_root(random: Random, name: str, feature: str = "") -> Program:
    """A program for clients to start. It has `feature` for sure: a link, a kind of step, `delay`,
    or `far` for a child in the second namespace."""
    program = Program(name, ROOT)
    if feature == "delay" or (not feature and random.random() < 0.1):
        program.delay_seconds = random.randint(5, 9)
    _fill(random, program, 0, feature)
    return program


def _fill(random: Random, program: Program, depth: int, feature: str) -> None:
    links = ["continue"] * 4 + ["retry"]
    if not program.delay_seconds and feature != "far":
        links.append("cron")
    program.link = feature if feature in links else random.choice(links)
    is_chain = feature == program.link or program.link != "continue" or random.random() < 0.3
    program.pause_seconds = 0 if program.link == "continue" else random.randint(3, 6)
    program.fails = program.link != "cron" and random.random() < 0.2
    for run in range(2 if is_chain else 1):
        is_late = program.link != "continue" if run else program.begins_late
        kinds = [feature] if run == 0 and feature in ("far", "child", "token") else []
        choices = ["signal", "token", "timer", "retry"] + ["child"] * 2 * (DEPTH_MAX - depth)
        kinds += random.choices(choices, k=random.randint(1, 3 if depth == 0 else 2))
        program.runs.append(_steps(random, program, depth, ["signal"] * is_late + kinds))


def _steps(random: Random, program: Program, depth: int, kinds: list[str]) -> list[Step]:
    steps: list[Step] = []
    children: list[str] = []

    def add(kind: str) -> Step:
        steps.append(Step(f"{program.name}.{len(program.runs)}{chr(ord('a') + len(steps))}", kind))
        return steps[-1]

    for kind in kinds:
        step = add("child" if kind == "far" else kind)
        if kind == "token":
            step.number = random.choice([0, 0, 1, 2])
        elif kind in ("timer", "retry"):
            step.number = random.randint(2, 5)
            # Nothing but a gate follows a wait, so its end changes no other workflow.
            add("signal")
        elif step.kind == "child":
            prefix = FAR if kind == "far" or is_far(program.workflow_id) else ""
            step.policy = random.choice(CLOSE_POLICIES)
            step.child = Program(step.name, prefix + step.name)
            _fill(random, step.child, depth + 1, "")
            children.append(step.child.workflow_id)
    for child in children:
        if random.random() < 0.5:
            add("join").joined = child
    # The end applies the close policies, so it must find the children at their gates.
    if children:
        add("signal")
    return steps
