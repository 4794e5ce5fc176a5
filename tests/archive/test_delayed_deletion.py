"""A shorter retention, a wrong clock or a batch deletion removes nothing by surprise."""

from __future__ import annotations

import json
import pathlib
from collections.abc import Iterator

import pytest

from archive_site import ArchiveSite, ids
from archives import HOUR, Namespace
from support.polling import becomes

pytestmark = pytest.mark.everspan

DAY = 24 * HOUR


@pytest.fixture
def site(tmp_path: pathlib.Path) -> Iterator[ArchiveSite]:
    own = ArchiveSite(tmp_path)
    yield own
    own.stop()


def pass_retention(site: ArchiveSite, seconds: int) -> None:
    """Lets time pass, and waits until another namespace has lost its expired runs."""
    witness = site.namespace().register(None)
    witness.closed(8)
    site.clock.jump(seconds)
    becomes(witness.live, 0)


def set_retention(shop: Namespace, seconds: int) -> None:
    shop.call("UpdateNamespace", config={"workflow_execution_retention_ttl": {"seconds": seconds}})


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_retention_from_the_api_reaches_closed_runs_after_a_day_or_a_confirmation(
    site: ArchiveSite, is_confirmed: bool
) -> None:
    shop = site.start().register(None)
    set_retention(shop, 30 * DAY)
    shop.closed(3)
    set_retention(shop, HOUR)
    site.node.restart()
    pass_retention(site, 12 * HOUR)
    assert shop.live() == 3
    health = json.loads(site.run("cluster", "status", "--json"))["health"]
    assert "retention_shortened" in [warning["cause"] for warning in health["warnings"]]
    if is_confirmed:
        said = site.run("namespace", "update", "--retention", "1h", "--yes")
        assert "Confirm the retention of 1h" in said
    else:
        site.clock.jump(12 * HOUR + 60)
    becomes(shop.live, 0)


@pytest.mark.parametrize("is_running", [False, True])
def test_nothing_expires_for_an_hour_after_the_clock_jumps_by_days(
    site: ArchiveSite, is_running: bool
) -> None:
    shop = site.start().register(None)
    shop.closed(3)
    due = shop.call(
        "StartWorkflowExecution",
        workflow_id="due",
        workflow_type={"name": "Any"},
        task_queue={"name": "nobody"},
        workflow_run_timeout={"seconds": DAY},
        request_id="due",
    )
    if not is_running:
        site.node.stop()
    site.clock.jump(3 * DAY)
    if not is_running:
        site.node.start()
    timed_out = f"RunId = '{due.run_id}' AND ExecutionStatus = 'TimedOut'"
    becomes(lambda: shop.call("CountWorkflowExecutions", query=timed_out).count, 1)
    becomes(lambda: "nothing expires for an hour" in site.node.tail(), True)
    site.node.restart()
    assert shop.live() == 4
    site.clock.jump(2 * HOUR)
    becomes(shop.live, 0)


def test_batch_deletion_leaves_runs_that_only_the_archive_has(site: ArchiveSite) -> None:
    shop = site.start().register()
    old, _ = site.old_runs(shop, 3)
    shop.start("open")
    assert "Delete 1 run in" in site.run("workflow", "delete", "-q", "WorkflowId != ''", "-y")
    becomes(shop.live, 0)
    [job] = shop.call("ListBatchOperations").operation_info
    becomes(lambda: shop.progress(job.job_id), (True, 1, 1, 0))
    assert shop.archived() == ids(old)
