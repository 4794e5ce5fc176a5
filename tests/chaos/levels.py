"""Judges whether a series of measurements is level."""

from __future__ import annotations

import statistics
from dataclasses import dataclass

# Fewest measurements in each quarter.
SAMPLES_MIN = 3


@dataclass(frozen=True)
class Tolerance:
    """A series may rise by a part of its value, or by an amount, whichever is more."""

    part: float
    amount: float


def judge(
    samples: list[tuple[float, float]], seconds: float, tolerance: Tolerance
) -> tuple[bool, str]:
    """Compares the medians of the last two quarters of a run. A sample is a time and a value."""
    third = [value for at, value in samples if seconds / 2 <= at < seconds * 3 / 4]
    fourth = [value for at, value in samples if at >= seconds * 3 / 4]
    if min(len(third), len(fourth)) < SAMPLES_MIN:
        return False, "too few measurements"
    before, after = statistics.median(third), statistics.median(fourth)
    is_level = after - before <= max(before * tolerance.part, tolerance.amount)
    return is_level, f"{before:.1f} -> {after:.1f}"
