"""The generator draws what the comparison is meant to cover."""

from __future__ import annotations

import itertools

import pytest

from generated.acts import Act, Command, CreateSchedule, Stale, Start
from generated.family_scripts import CONFLICT_POLICIES, REUSE_POLICIES
from generated.schedule_scripts import BACKFILL_POLICIES
from generated.scripts import draw_script


@pytest.fixture(scope="module")
def acts() -> list[Act]:
    """The acts of some hundred seeds, with those that happen during commands."""
    drawn = [act for seed in range(300) for act in draw_script(seed).acts]
    commands = [act for act in drawn if isinstance(act, Command)]
    return drawn + [stale for command in commands for _, stale in command.meanwhile]


def test_most_moves_may_leave_nothing(acts: list[Act]) -> None:
    moves = [act for act in acts if isinstance(act, Command) and act.is_checked and not act.is_undo]
    assert 0 < sum(bool(move.may_stay) for move in moves) < len(moves) / 4


def test_stale_clients_start_under_each_policy(acts: list[Act]) -> None:
    stale = [act.act for act in acts if isinstance(act, Stale)]
    policies = {(act.conflict, act.reuse) for act in stale if isinstance(act, Start)}
    replacing = ("TERMINATE_EXISTING", "ALLOW_DUPLICATE")
    assert policies == {*itertools.product(CONFLICT_POLICIES[:2], REUSE_POLICIES), replacing}


def test_schedules_have_each_policy_with_and_without_jitter(acts: list[Act]) -> None:
    drawn = {(act.overlap, bool(act.jitter)) for act in acts if isinstance(act, CreateSchedule)}
    assert drawn == set(itertools.product(BACKFILL_POLICIES, [False, True]))


def test_moves_and_undos_are_killed(acts: list[Act]) -> None:
    assert {act.is_undo for act in acts if isinstance(act, Command) and act.kill} == {False, True}
