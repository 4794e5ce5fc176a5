"""The option `--long`, the order of files in a parallel run, and the list of the slowest files."""

from __future__ import annotations

import collections
import os
from collections.abc import Generator
from typing import Any, TypeVar

import pytest

T = TypeVar("T")

# Slow files with few tests. At the end of a run, the other processes would sit idle beside them.
SLOW_FILES = {
    "chaos/test_chaos.py",
    "cluster/test_auto_split.py",
    "cluster/test_busy_nodes.py",
    "cluster/test_copysets.py",
    "cluster/test_dev_chaos.py",
    "moving/generated/test_generated.py",
    "moving/test_crowd.py",
    "recovery/test_clumsy_operator.py",
    "recovery/test_site_loss.py",
    "sdk/test_faults_spare_correct_programs.py",
}
SHOWN_FILES = 40
LEFT_OUT = pytest.StashKey[int]()

_is_long = False
_cpu_seconds = 0.0


def sized(short: T, long: T) -> T:
    """The size of a test's load: `long` with `--long`, else `short`."""
    return long if _is_long else short


def long_case(*values: object, id: str | None = None) -> Any:
    """Parameters of a test or fixture that run only with `--long`."""
    return pytest.param(*values, marks=pytest.mark.long, id=id)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="add long tests, and use full loads")


def pytest_configure(config: pytest.Config) -> None:
    global _is_long
    _is_long = config.getoption("long")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leaves long tests out. A parallel run begins with slow files, then those with most tests."""
    left_out = {item for item in items if not _is_long and item.get_closest_marker("long")}
    items[:] = [item for item in items if item not in left_out]
    config.hook.pytest_deselected(items=list(left_out))
    config.stash[LEFT_OUT] = len(left_out)
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = len(left_out)
        tests = collections.Counter(item.path for item in items)
        slow = {config.rootpath / file for file in SLOW_FILES}
        items.sort(key=lambda item: (item.path not in slow, -tests[item.path]))


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """In a parallel run only the workers collect tests. One that crashed has no output."""
    if count := getattr(node, "workeroutput", {}).get("left_out"):
        node.config.stash[LEFT_OUT] = count


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, Any, Any]:
    """Adds the CPU time since the last report. That of a server counts when it has ended."""
    global _cpu_seconds
    report = yield
    before, _cpu_seconds = _cpu_seconds, sum(os.times()[:4])
    report.cpu_seconds = _cpu_seconds - before
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    seconds: dict[str, float] = collections.defaultdict(float)
    cpu: dict[str, float] = collections.defaultdict(float)
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                seconds[report.fspath] += report.duration
                cpu[report.fspath] += getattr(report, "cpu_seconds", 0)
    if len(seconds) > 1 and terminalreporter.verbosity >= 0:
        terminalreporter.section(f"slowest files, of {sum(seconds.values()):.0f}s in all")
        for file in sorted(seconds, key=lambda file: -seconds[file])[:SHOWN_FILES]:
            terminalreporter.line(f"{seconds[file]:.1f}s ({cpu[file]:.1f}s of CPU time) {file}")
    if count := terminalreporter.config.stash.get(LEFT_OUT, 0):
        terminalreporter.line(f"long tests left out: {count}; --long runs them")
