"""Turns measurements into figures and table cells."""

import math
import statistics
from dataclasses import dataclass

from go_driver import Load, Outcome

# A server that completes a smaller share of the planned rate has not reached it.
RATE_SHARE_MIN = 0.9


def cell(value: float) -> str:
    if value <= 0:
        return "-"
    if value == math.inf:
        return "failed"
    return f"{value:,.0f}" if value >= 100 else f"{value:.{1 if value >= 10 else 2}f}"


def median_ratio(values: list[float], bases: list[float]) -> str:
    """The median and the range of the ratios within each round. Empty if a round has none."""
    pairs = list(zip(values, bases, strict=True))
    if not all(0 < figure < math.inf for pair in pairs for figure in pair):
        return ""
    ratios = [value / base for value, base in pairs]
    spread = f", {min(ratios):.2f}-{max(ratios):.2f}" if len(ratios) > 1 else ""
    return f" ({statistics.median(ratios):.2f}x{spread})"


@dataclass(frozen=True)
class Rounds:
    """One or more runs of a load on the same kind of server."""

    load: Load
    outcomes: list[Outcome]
    # How much each counter grew.
    counters: dict[str, float]

    def __add__(self, other: "Rounds") -> "Rounds":
        counters = {name: value + other.counters[name] for name, value in self.counters.items()}
        return Rounds(self.load, self.outcomes + other.outcomes, counters)

    def errors(self) -> list[str]:
        return [one.error for one in self.outcomes if one.error]

    def latency_ms(self, percentile: int) -> float:
        """From the planned start, so a late start counts. A failure is slower than any success."""
        times = [math.inf if one.error else one.ended_ms - one.planned_ms for one in self.outcomes]
        return sorted(times)[math.ceil(len(times) * percentile / 100) - 1]

    def step_ms(self) -> float:
        """The median. It excludes the start and the end of each workflow."""
        return statistics.median(math.inf if one.error else one.step_ms for one in self.outcomes)

    def rate(self) -> float:
        """Completions per second in the second half of the load. Catching up later is too late."""
        half_ms = self.load.count * self.load.interval_ms / 2
        ends = [one.ended_ms for one in self.outcomes if not one.error]
        seconds = len(self.outcomes) * self.load.interval_ms / 2 / 1000
        return sum(half_ms <= end < 2 * half_ms for end in ends) / seconds

    def mean(self, total: str, count: str) -> float:
        """0 if the server lacks these counters."""
        return self.counters.get(total, 0) / (self.counters.get(count) or 1)

    def figures(self) -> dict[str, float]:
        # A workflow's start and its last task together cost as many commits as a step.
        workflows, steps = len(self.outcomes), self.load.steps + 1
        return {
            "per second": self.rate(),
            "median, ms": self.latency_ms(50),
            "p99, ms": self.latency_ms(99),
            "per step, ms": self.step_ms(),
            "commits per step": self.counters.get("commits", 0) / workflows / steps,
            "CPU, ms": self.counters["processor_ms"] / workflows,
            "log write, ms": self.mean("write_ms", "writes"),
            "hop, ms": self.mean("held_ms", "chunks"),
        }

    def problems(self) -> list[str]:
        """Why the figures do not describe the planned load."""
        found = []
        if errors := self.errors():
            found.append(f"{len(errors)} of {len(self.outcomes)} workflows failed: {errors[0]}")
        planned = 1000 / self.load.interval_ms
        if self.rate() < RATE_SHARE_MIN * planned:
            found.append(f"reached only {self.rate():.1f} of {planned:g} workflows per second")
        return found
