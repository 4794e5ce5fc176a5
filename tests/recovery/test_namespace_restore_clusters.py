"""A namespace's restore from a cluster that splits, and into other clusters."""

from __future__ import annotations

import pytest
from continuous import await_shipped

from sites import Sites, begin, own_sites, primary_with_standbys
from support.harness import run_everspan
from support.newer_api import Api

pytestmark = [pytest.mark.everspan, pytest.mark.overlap(sites=own_sites), pytest.mark.long]


def restore(sites: Sites, name: str) -> list[str]:
    source = ["--from", str(sites.store), "--scratch-dir", str(sites.directory)]
    return ["cluster", "restore", *source, "-n", "default", "--as", name]


async def test_standalone_activities_reach_all_nodes(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    old, large = Api(east.address), {"payloads": [{"data": bytes(1_900_000)}]}
    old.start_activity("large", input=large)
    token = old.poll("Activity", "large").task_token
    old.call("RecordActivityTaskHeartbeat", task_token=token, details=large)
    old.call("RespondActivityTaskCompleted", task_token=token, result=large)
    for name in "abcdef":
        old.start_activity(name)
    await await_shipped(east.members[0])
    west = sites.site("west", 3, 3)
    west.start()
    assert west.does(*restore(sites, "back"))["standalone_activities"] == 6
    west.kill()
    west.start()
    new = Api(west.address, "back")
    assert [new.poll("Activity", name).activity_id for name in "abcdef"] == list("abcdef")
    outcome = new.call("PollActivityExecution", activity_id="large").outcome
    assert len(outcome.result.payloads[0].data) == 1_900_000
    west.does("cluster", "backup", "--to", str(sites.directory / "files"))
    verified = run_everspan("backup", "verify", "--from", str(sites.directory / "files"))
    assert verified.returncode == 0, verified.stdout + verified.stderr


async def test_a_moment_within_a_split_names_one_that_works(sites: Sites) -> None:
    settings = {"EVERSPAN_BACKUP_TO": str(sites.store), "EVERSPAN_BACKUP_INTERVAL_MS": "50"}
    east = sites.site("east", 1, 1, **settings)
    east.start()
    await begin(east, "first", *map(str, range(100)))
    query = ["--query", "WorkflowId = 'first'"]
    for change in ("split", "merge") * 5:
        before = (await await_shipped(east.members[0]))["manifest"]
        changed = east.command("cluster", change)
        assert changed.returncode == 0, changed.stderr
        for moment in range(before + 1, (await await_shipped(east.members[0]))["manifest"]):
            words = [*restore(sites, f"back-{moment}"), *query, "--at"]
            errors = east.command(*words, str(moment)).stderr
            if "were moving between shards" in errors:
                assert "the earlier restore point" in errors
                assert east.does(*words, errors.split()[-1])["open_workflows"] == 1
                return
    pytest.fail("no moment was within a split or a merge")
