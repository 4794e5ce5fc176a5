"""What the tables say about awkward runs, live and in the archive's files."""

from __future__ import annotations

import pathlib
import shutil
import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from temporalio.api.common.v1 import WorkflowExecution

from archive_site import ArchiveSite
from archives import ON, objects_in, run_ids_in, settings
from support.polling import becomes

pytestmark = pytest.mark.everspan

ATTEMPTS = """select activity_id, status, start_time is not null as has_started, attempts, worker,
    failure_type, failure_message from activities order by event_id"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ArchiveSite]:
    """One node for all tests."""
    site = ArchiveSite(tmp_path_factory.mktemp("archived-rows"))
    site.store.mkdir()
    site.start(**settings(site.store, interval_ms=50))
    yield site
    site.node.stop()


def schedule(run: WorkflowExecution, name: str, backoff: dict[str, int]) -> dict[str, Any]:
    """The command for an activity with a task queue of its own."""
    return {
        "command_type": "COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK",
        "schedule_activity_task_command_attributes": {
            "activity_id": name,
            "activity_type": {"name": "Pay"},
            "task_queue": {"name": f"{run.workflow_id}-{name}"},
            "start_to_close_timeout": {"seconds": 3_600},
            "retry_policy": {"initial_interval": backoff},
        },
    }


def test_an_activity_without_an_end_keeps_its_attempts(site: ArchiveSite) -> None:
    shop = site.namespace().register()
    run, hour = shop.start(), {"seconds": 3_600}
    backoffs = {"running": {"nanos": 1_000_000}, "waiting": hour, "untouched": hour}
    task = shop.call("PollWorkflowTaskQueue", task_queue={"name": run.workflow_id})
    commands = [schedule(run, name, backoff) for name, backoff in backoffs.items()]
    shop.call("RespondWorkflowTaskCompleted", task_token=task.task_token, commands=commands)

    def take(name: str, worker: str) -> bytes:
        queue = {"name": f"{run.workflow_id}-{name}"}
        return shop.call("PollActivityTaskQueue", task_queue=queue, identity=worker).task_token

    for name, worker in [("running", "w1"), ("running", "w2"), ("waiting", "w3")]:
        failure = {"message": f"at {worker}", "application_failure_info": {"type": "Busy"}}
        shop.call("RespondActivityTaskFailed", task_token=take(name, worker), failure=failure)
    assert take("running", "w4")

    def wanted(status: str) -> list[tuple[Any, ...]]:
        return [
            ("running", status, True, 3, "w4", "Busy", "at w2"),
            ("waiting", status, False, 2, "w3", "Busy", "at w3"),
            ("untouched", status, False, None, None, None, None),
        ]

    assert site.rows(shop, ATTEMPTS) == wanted("Pending")
    shop.close(run)
    site.check_closed(shop, "activities", ATTEMPTS, wanted("Unfinished"))


def test_a_run_that_closes_before_its_first_task_has_no_duration(site: ArchiveSite) -> None:
    shop = site.namespace().register()
    started = shop.call(
        "StartWorkflowExecution",
        workflow_id="delayed",
        request_id=str(uuid.uuid4()),
        workflow_type={"name": "Order"},
        task_queue={"name": "orders"},
        workflow_start_delay={"seconds": 3_600},
    )
    shop.close(WorkflowExecution(workflow_id="delayed", run_id=started.run_id))
    statement = "select status, close_time < execution_time as is_early, duration from workflows"
    site.check_closed(shop, "workflows", statement, [("Terminated", True, None)])
    assert shop.archived() == [started.run_id]


def test_a_malformed_filter_is_refused_beside_a_condition(site: ArchiveSite) -> None:
    shop, statement = (
        site.namespace().register(),
        "select workflow_id from workflows where type = 'Order'",
    )
    shop.start("a)")
    shop.start("b")
    assert site.rows(shop, "--query", "WorkflowId = 'a)'", statement) == [("a)",)]
    done = site.sql(shop, "--query", "WorkflowId = 'a') OR (WorkflowId = 'b'", statement)
    assert done.returncode == 1 and "invalid query" in done.stderr, done.stderr
    done = site.sql(shop, "--query", "WorkflowId = 'b' ORDER BY StartTime", statement)
    assert done.returncode == 1 and "ORDER BY" in done.stderr, done.stderr


def test_a_uri_cannot_lead_through_a_file(site: ArchiveSite) -> None:
    shop = site.namespace().register(None)
    (site.store / "file").write_text("")
    config = {"history_archival_state": ON, "history_archival_uri": f"{site.store}/file/x"}
    code, message = shop.refusal("UpdateNamespace", config=config) or ("OK", "")
    assert code == "INVALID_ARGUMENT" and "leads through a file" in message


def test_an_older_copy_stops_until_a_take_over(site: ArchiveSite, tmp_path: pathlib.Path) -> None:
    shop = site.namespace().register()
    folder, runs = site.store / shop.id, shop.closed(1)
    shop.await_archived(1)
    for name, body in objects_in(folder).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(body)
    runs += shop.closed(1)
    shop.await_archived(2)
    folder.rename(site.store / "newer")
    shutil.move(tmp_path, folder)
    code, text = shop.refusal("ListArchivedWorkflowExecutions")
    assert (code, "older state" in text) == ("UNAVAILABLE", True), text
    assert "older state: it lacks roots/" in shop.status()["problem"]
    runs += shop.closed(1)
    assert shop.status()["contents"]["runs"] == 1
    assert shop.command("take-over").returncode == 0
    shop.await_archived(3)
    assert shop.archived() == sorted(run.run_id for run in runs)

    shutil.copytree(site.store / "newer" / "roots", folder / "roots", dirs_exist_ok=True)
    assert shop.archived() == sorted(run.run_id for run in runs)


def test_no_take_over_builds_on_a_root_whose_objects_are_gone(site: ArchiveSite) -> None:
    shop = site.namespace().register()
    roots, runs = site.store / shop.id / "roots", shop.closed(1)
    shop.await_archived(1)
    older = max(roots.iterdir())
    body = older.read_bytes()
    runs += shop.closed(1)
    shop.await_archived(2)
    aside = roots.rename(site.store / "newer-roots")
    roots.mkdir(exist_ok=True)
    older.write_bytes(body)

    refused = shop.command("take-over")
    assert (refused.returncode, "Bring the newer roots back" in refused.stderr) == (1, True)
    assert shop.refusal("ListArchivedWorkflowExecutions")[0] == "UNAVAILABLE"
    shutil.copytree(aside, roots, dirs_exist_ok=True)
    shop.await_archived(2)
    assert shop.archived() == sorted(run.run_id for run in runs)


def test_an_archive_without_roots_is_not_empty(site: ArchiveSite) -> None:
    """Also after a take-over, which the writer refuses."""
    shop = site.namespace().register()
    roots, [run] = site.store / shop.id / "roots", shop.closed(1)
    shop.await_archived(1)
    aside = roots.rename(site.store / "all-roots")
    assert "no longer has the archive" in shop.status()["problem"]
    assert "files but no root" in shop.command("take-over").stderr
    assert shop.refusal("ListArchivedWorkflowExecutions")[0] == "UNAVAILABLE"
    aside.rename(roots)
    shop.await_archived(1)
    assert shop.archived() == [run.run_id]


def test_a_refused_take_over_does_not_happen_later(site: ArchiveSite) -> None:
    """It would begin an empty archive while the operator puts a whole copy in place."""
    shop, other = site.namespace().register(), site.namespace().register()
    folder, runs = site.store / shop.id, shop.closed(1)
    shop.await_archived(1)
    roots = (folder / "roots").rename(site.store / "roots-of-the-copy")
    assert shop.command("take-over").returncode == 1
    copy = folder.rename(site.store / "copy")
    roots.rename(copy / "roots")
    # The writer takes some turns meanwhile.
    for count in (1, 2):
        other.closed(1)
        other.await_archived(count)
    assert objects_in(folder) == {}
    shutil.copytree(copy, folder, dirs_exist_ok=True)
    runs += shop.closed(1)
    shop.await_archived(2)
    assert shop.archived() == sorted(run.run_id for run in runs)


def test_a_merge_copies_no_damaged_history(site: ArchiveSite) -> None:
    shop = site.namespace().register()
    [first] = shop.closed(1)
    shop.await_archived(1)
    [path] = (site.store / shop.id).glob("histories/*/*.zst")
    whole = path.read_bytes()
    path.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    runs = 1
    while path.exists() and not shop.status()["problem"]:
        runs += len(shop.closed(1))
        becomes(lambda: len(shop.archived()), runs)
    assert path.exists()
    path.write_bytes(whole)
    becomes(path.exists, False)
    shop.await_archived(runs)
    assert first.run_id in run_ids_in(objects_in(site.store / shop.id))


@pytest.mark.parametrize("is_missing", [False, True])
@pytest.mark.parametrize(
    ("folder", "losses"),
    [
        ("histories", "0 runs, the histories of 1 run, and 0 steps"),
        ("workflows", "1 run, the histories of 0 runs, and 0 steps"),
        ("activities", "0 runs, the histories of 0 runs, and 1 step"),
    ],
)
def test_damage_is_given_up(site: ArchiveSite, folder: str, losses: str, is_missing: bool) -> None:
    shop = site.namespace().register()
    hit = shop.echo()
    shop.await_archived(1)
    [path] = (site.store / shop.id).glob(f"{folder}/*/*")
    other = shop.echo()
    shop.await_archived(2)
    if is_missing:
        site.clock.jump()
        becomes(shop.live, 0)
    day = path.parent.name
    assert "Nothing of" in shop.command("give-up", day, "--accept-loss").stdout
    assert "has no day" in shop.command("give-up", "yesterday").stderr
    whole = path.read_bytes()
    path.unlink() if is_missing else path.write_bytes(whole[:20] + b"rot" + whole[23:])

    before = site.objects(shop)
    counted = shop.command("give-up", day)
    assert counted.returncode == 1 and path.name in counted.stdout and losses in counted.stderr
    assert site.objects(shop) == before
    done = shop.command("give-up", day, "--accept-loss")
    assert done.returncode == 0, done.stderr
    # What the shards still have comes back.
    listed = [other] if is_missing and folder == "workflows" else [hit, other]
    becomes(shop.archived, sorted(run.run_id for run in listed))
    with_history = [other] if is_missing and folder == "histories" else listed
    becomes(lambda: sorted(run_ids_in(site.objects(shop))), sorted(r.run_id for r in with_history))
    assert "Nothing of" in shop.command("give-up", day).stdout
