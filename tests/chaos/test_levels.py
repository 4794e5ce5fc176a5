"""The soak's judge finds leaks, and accepts warm-ups, sawteeth and spikes."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from levels import Tolerance, judge

SERIES = {
    "warm-up": (lambda at: min(at, 50), True),
    "sawtooth": (lambda at: 100 + at % 10 * 20, True),
    "spike": (lambda at: 900 if at == 110 else 100, True),
    "leak": (lambda at: 100 + at / 2, False),
    "leak below a sawtooth": (lambda at: 100 + at + at % 10 * 20, False),
}


@pytest.mark.parametrize(("series", "is_level"), SERIES.values(), ids=SERIES)
def test_only_a_leak_is_not_level(series: Callable[[int], float], is_level: bool) -> None:
    assert judge([(at, series(at)) for at in range(120)], 120, Tolerance(0.05, 1))[0] == is_level


def test_a_series_that_ends_early_is_not_level() -> None:
    assert not judge([(at, 1) for at in range(80)], 120, Tolerance(0.05, 1))[0]
