"""Draws what the operator does while the workers are stopped, and when clients act in between."""

from __future__ import annotations

from random import Random

from generated.acts import Act, ClientAct, Command, Point, Stale, Start

# M is a move and U an undo. The small ones are killed.
MOVES = ("M", "mM", "mM", "mmM", "MUM", "mUM", "MuM", "MuUM")
UNDOS = ("MU", "MU", "mU", "MuU", "mMuU")


def draw_point(random: Random, is_undo: bool) -> Point:
    """Most points are near the step that cannot be taken back."""
    if random.random() < 0.4:
        return Point("", random.randint(5, 30 if is_undo else 50))
    if is_undo:
        return Point("ResetWorkflowExecution", random.choice([0, 0, 1]))
    return Point("TerminateWorkflowExecution", random.choice([0, 0, 0, 1, 2, 3, 5, 8, 13]))


def draw_outage(
    random: Random, letters: str, acts: list[ClientAct], twins: str, may_stay: list[str]
) -> list[Act]:
    """The commands of `letters` with `acts` among them. The last command is undisturbed, and
    leaves no twin for the workers of the old server."""
    outage: list[Act] = []
    turns = [random.randrange(len(letters) + 1) for _ in acts]
    # Whether each workflow is on one server, and whether a twin may be on the old one.
    is_settled, has_twin = True, False

    def run(letter: str, own: list[ClientAct]) -> None:
        nonlocal is_settled, has_twin
        command = Command(is_undo=letter in "Uu")
        if not command.is_undo:
            command.twins, command.may_stay = twins, may_stay
        if letter.islower():
            command.kill = draw_point(random, command.is_undo)
        for act in own:
            chance = random.random()
            if chance < 0.3 and is_settled and not has_twin:
                outage.append(act)
                continue
            has_twin |= isinstance(act, Start)
            if chance < 0.5:
                outage.append(Stale(act))
            else:
                command.meanwhile.append((draw_point(random, command.is_undo), Stale(act)))
        is_settled = not command.kill and not command.meanwhile
        has_twin &= command.is_undo or not is_settled
        command.is_checked = is_settled and not has_twin
        outage.append(command)

    def acts_of(turn: int) -> list[ClientAct]:
        return [act for act, its in zip(acts, turns, strict=True) if its == turn]

    for turn, letter in enumerate(letters):
        run(letter, acts_of(turn))
    if late := acts_of(len(letters)):
        run(letters[-1], late)
    if has_twin or not is_settled:
        run("M" if has_twin else letters[-1], [])
    return outage
