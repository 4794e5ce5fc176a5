"""Every recording made from the real server, compared with what Everspan answers.

`expected/NAME.json` is what Temporal's development server answered to the program
NAME; `record.py` writes it. A difference is shown as a diff, ours with `+`. Where Everspan
differs on purpose, `DIFFERENT` says why, and own/NAME.json what it answers instead.
"""

from __future__ import annotations

import difflib
import json
import pathlib
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Iterator

import pytest

from programs import load
from record import EXPECTED, OWN, pretty, run
from support.timing import long_case

PROGRAMS = load()
LONG_WALKS = [name for name in PROGRAMS if name.startswith("walk_")][6:]
# The API's comments, or what users rightly expect, come before what the real server does.
DIFFERENT = {
    **dict.fromkeys(
        ("alone_paused_started", "alone_reset", "alone_reset_paused", "alone_retried"),
        "an activity that waits for an attempt has no start time, as the newer API says",
    ),
    "alone_refused": "activities may have callbacks, to the addresses that a setting allows",
    "call_cancelled": "the description says when the cancellation was requested",
    "call_completed": "an attempt that succeeded is complete",
    "call_terminated_late": "an operation that is over stays as it ended",
    "clock_forward": "the event of an update has the config as it was given, not as it became",
    "cron_retries_first": "continue-as-new keeps the cron schedule and the last failure, which no "
    "SDK can pass on",
    "eager_activities": "an eager activity has its workflow's priority, as one from the queue has",
    "failed_as_too_large": "the details of the termination name the remedy",
    "heirs_continuing_overridden_upgraded": "an override goes on wherever its version has workers",
    "list_groups_and_older_lists": "counts group by any keyword, and lists have ORDER BY",
    "newer_reset": "options that leave the retry policy alone leave the wait and the last failure",
    "options_started": "a worker is told the timeouts as they are, and ends its attempt by them",
    "options_waiting": "likewise; and the whole activity ends by the timeout as it was changed",
    "pause_no_timeouts": "a running attempt times out during a pause, and so frees its permits",
    "pause_started": "an attempt that a pause interrupts raises the maximum of attempts by one",
    "paused_activity_fails": "a paused workflow dispatches no activity task, as the API says",
    "reset_started": "a running attempt can report after a reset, whatever its number was",
    "reset_with_child_gone": "the new run gets the result of a child that closed meanwhile",
    "search_attributes": "Temporal 1.33 added the keys of the priority",
    "search_attributes_that_are_set": "a Keyword takes a list, as on Elasticsearch",
    "signal_with_start_again": "a request that comes again changes nothing, also after the close",
    "sticky_unpolled_times_out": "a task that has left its sticky queue waits without a timeout",
    "versioning_override": "a run that continues as new is told of the last failure in its chain",
    "walk_004": "no retry follows a cancel request",
}
# Programs run beside each other: each waits for the server most of its time.
AT_ONCE = 8
DIFF_LINES = 120


@pytest.fixture(scope="module")
def recordings(request: pytest.FixtureRequest, server) -> Iterator[dict[str, "Future[list]"]]:
    """The programs of this session's tests, running."""
    asked = {
        item.callspec.params["name"]
        for item in request.session.items
        if item.path == pathlib.Path(__file__) and hasattr(item, "callspec")
    }
    with ThreadPoolExecutor(AT_ONCE) as pool:
        yield {
            name: pool.submit(run, server.address, name, PROGRAMS[name]) for name in sorted(asked)
        }


@pytest.mark.parametrize("name", [long_case(x) if x in LONG_WALKS else x for x in PROGRAMS])
def test_as_the_real_server(name: str, recordings: dict[str, "Future[list]"]) -> None:
    """The program's recording is the one the real server gave."""
    recorded = OWN if name in DIFFERENT else EXPECTED
    expected = json.loads((recorded / f"{name}.json").read_text())
    got = recordings[name].result(timeout=120)
    if got == expected:
        return
    diff = list(
        difflib.unified_diff(
            pretty(expected), pretty(got), recorded.name, "everspan", n=12, lineterm=""
        )
    )
    # The first line is all that a summary has.
    first = [line for line in diff[2:] if line.startswith(("-", "+"))][:3]
    shown = "\n".join(diff[:DIFF_LINES])
    if len(diff) > DIFF_LINES:
        shown += f"\n… {len(diff) - DIFF_LINES} more lines"
    pytest.fail(f"{' '.join(first)}\n{name}: {PROGRAMS[name].__doc__}\n{shown}", pytrace=False)


def test_every_recording_has_a_program() -> None:
    """No recording is left over from a program that is gone."""
    recorded = {path.stem for path in EXPECTED.glob("*.json")}
    assert recorded == set(PROGRAMS)
    for path in EXPECTED.glob("*.json"):
        assert json.loads(path.read_text()), path


def test_every_difference_has_a_reason() -> None:
    """And is one."""
    assert {path.stem for path in OWN.glob("*.json")} == set(DIFFERENT)
    for name, reason in DIFFERENT.items():
        assert reason
        assert (OWN / f"{name}.json").read_text() != (EXPECTED / f"{name}.json").read_text(), name
