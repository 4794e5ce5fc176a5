"""What comes back after a mistake or a lost cluster, and what must not: grace, erasure, moves."""

from __future__ import annotations

import contextlib
import json
import pathlib
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

import duckdb
import grpc
import pytest

from archive_site import ArchiveSite, ids
from archives import ON, Namespace, objects_in, settings
from support import harness, stores
from support.log_files import complete_lines
from support.polling import PATIENCE, becomes
from support.tools import last_release
from surface import admin_methods, request_of


@contextmanager
def own_site(tmp_path: pathlib.Path) -> Iterator[ArchiveSite]:
    """It has no cluster yet."""
    site = ArchiveSite(tmp_path)
    try:
        yield site
    finally:
        site.stop()


site = pytest.fixture(own_site.__wrapped__, name="site")
pytestmark = [pytest.mark.everspan, pytest.mark.overlap(site=own_site)]


def test_deleted_runs_come_back_for_a_week(site: ArchiveSite) -> None:
    shop = site.start().register()
    runs, histories = site.old_runs(shop, 4)
    site.run("workflow", "delete", "-w", runs[3].workflow_id)
    shop.await_archived(3)
    site.pass_days(6)
    for run in runs[:3]:
        site.run("workflow", "delete", "-w", run.workflow_id)
    shop.await_archived(0)
    assert (shop.archived(), site.stored()) == ([], ids(runs))
    assert shop.refusal("DescribeWorkflowExecution", execution=runs[0])[0] == "NOT_FOUND"
    assert "4 deleted and 0 expired" in site.run("archive", "status")
    assert "Restore 4 runs in the namespace shop" in site.run("archive", "undelete", code=1)
    assert "no such deleted run" in site.run("archive", "undelete", "-w", "other", code=1)

    site.run("archive", "undelete", "-w", runs[1].workflow_id, "-y")
    assert shop.archived() == [runs[1].run_id]
    assert "Pay" not in site.run("sql", "select type from activities")
    files = f"read_parquet('{site.store / shop.id}/workflows/*/*.parquet', union_by_name = true)"
    visible = duckdb.sql(f"select run_id from {files} where delete_time is null").fetchall()
    assert visible == [(runs[1].run_id,)]
    assert "Restore 2 runs" in site.run("archive", "undelete", "--within", "1h", "-y")
    assert "Pay" in site.run("sql", "select type from activities")
    site.pass_days(1)
    becomes(site.stored, ids(runs[:3]))
    assert [shop.history(run) for run in runs[:3]] == histories[:3]


def test_expired_runs_and_a_deleted_namespace_come_back(site: ArchiveSite) -> None:
    shop = site.start().register()
    runs, histories = site.old_runs(shop, 2)
    site.pass_days(3)
    runs += shop.closed(1)
    shop.await_archived(3)
    asked = site.run("archive", "retention", "1d", "-y")
    assert "2 runs of 3 expire in the namespace shop" in asked and site.node.address in asked
    shop.await_archived(1)
    assert shop.archived() == ids(runs[2:])
    assert shop.refusal("DescribeWorkflowExecution", execution=runs[0])[0] == "NOT_FOUND"
    site.run("archive", "retention", "100d")
    shop.await_archived(3)

    site.delete_namespace(shop)
    site.pass_days(6)
    shop.register(None)
    assert "archive of 3 runs" in site.run("archive", "undelete", "-y")
    site.pass_days(2)
    runs += shop.closed(1)
    shop.await_archived(4)
    assert (shop.archived(), shop.history(runs[0])) == (ids(runs), histories[0])
    site.delete_namespace(shop)
    site.pass_days(7)
    becomes(lambda: objects_in(site.store), {})


def test_an_erasure_is_immediate_and_audited(site: ArchiveSite) -> None:
    """It reaches runs that are expired, deleted, archived, closed and open."""
    audit = site.directory / "audit.log"
    shop = site.start(EVERSPAN_AUDIT_FILE=str(audit)).register()
    shop.close(shop.start("ann-expired"))
    site.pass_days(3)
    for name in ("ann-deleted", "ann-archived", "o'neil \\", "o'neil \\"):
        last = shop.close(shop.start(name))
    shop.await_archived(5)
    site.run("archive", "retention", "1d", "-y")
    site.run("workflow", "delete", "-q", "WorkflowId = 'ann-deleted'", "-y")
    site.clock.jump()
    becomes(shop.live, 0)
    shop.close(shop.start("ann-both"))
    kept = shop.closed(1)
    becomes(lambda: shop.status()["contents"]["deleted_runs"], 1)
    shop.await_archived(5)
    shop.start("ann-open")
    site.node.environment |= settings(site.store, interval_ms=3_600_000)
    site.node.restart()

    erase, query = ("workflow", "erase"), "WorkflowId STARTS_WITH 'ann'"
    site.run(*erase, "-q", " ", "-y", code=2)
    assert "Nope" in site.run(*erase, "-q", "Nope = 1", "-y", code=1)
    assert "no such run" in site.run(*erase, "-w", "' OR WorkflowId != '", "-y", code=1)
    assert "Erase 5 runs permanently in the namespace shop" in site.run(*erase, "-q", query, code=1)
    assert len(site.stored()) == 7
    assert "Erased 5 runs" in site.run(*erase, "-q", query, "-y")
    assert "Erase 1 run " in site.run(*erase, "-w", last.workflow_id, "-r", last.run_id, code=1)
    assert "Erased 2 runs" in site.run(*erase, "-w", last.workflow_id, "-y")
    assert (site.stored(), shop.archived(), shop.live()) == (ids(kept), ids(kept), 1)
    filters = {json.loads(line).get("filter") for line in complete_lines(audit)}
    assert {query, "WorkflowId = 'ann-deleted'"} <= filters

    plain = Namespace([site.node.address]).register(None)
    plain.start("ann")
    assert "a new cluster brings the runs back" in site.run(
        *erase, "-n", plain.name, "-w", "ann", "-y"
    )
    assert plain.live() == 0


def test_a_restore_undoes_deletions_but_no_erasure_or_hold(site: ArchiveSite) -> None:
    shop = site.start().register()
    (*old, deleted_before), histories = site.old_runs(shop, 3)
    site.run("workflow", "delete", "-w", deleted_before.workflow_id)
    site.run("archive", "retention", "1d", "-y")
    erased = [shop.close(shop.start("person")), shop.start("person")]
    twice = shop.start("twice")
    shop.await_archived(3)
    site.back_up()
    site.run("archive", "retention", "forever")
    site.run("workflow", "erase", "-w", "person", "-y")
    shop.close(twice)
    for run in old:
        site.run("workflow", "delete", "-w", run.workflow_id)
    becomes(shop.archived, [twice.run_id])
    site.delete_namespace(shop)
    site.pass_days(3)

    shop = site.start()
    site.run("cluster", "restore", "--from", site.directory / "backup")
    assert shop.live() == 1, "only the archive knows of the erasure"
    site.run("cluster", "promote")
    assert shop.status()["retention_days"] == 0
    assert [shop.history(run) for run in old] == histories[:2]
    for run in [*erased, deleted_before]:
        assert shop.refusal("DescribeWorkflowExecution", execution=run)[0] == "NOT_FOUND"
    history = shop.history(shop.close(twice))
    shop.await_archived(3)
    site.clock.jump()
    becomes(shop.live, 0)
    assert (shop.archived(), shop.history(twice)) == (ids([*old, twice]), history)
    becomes(site.stored, ids([*old, twice, deleted_before]))


@pytest.mark.parametrize("uri", ["", None], ids=["archived", "plain"])
def test_an_import_brings_no_erased_run_back(site: ArchiveSite, uri: str | None) -> None:
    shop = site.start().register(uri)
    erased, kept = shop.echo(), shop.echo()
    for run in (erased, kept):
        site.run("export", site.directory / f"{run.run_id}.json", "-w", run.workflow_id)
    site.run("workflow", "erase", "-w", erased.workflow_id, "-r", erased.run_id, "-y")
    for run, is_refused in [(erased, True), (kept, False)]:
        file = site.directory / f"{run.run_id}.json"
        done = harness.run_everspan("import", file, "-n", "shop", "--to", site.node.address)
        assert (done.returncode != 0) == is_refused, done
        assert ("was erased" in done.stdout + done.stderr) == is_refused, done


def test_an_import_knows_erasures_without_the_store(site: ArchiveSite) -> None:
    shop = site.start().register()
    [run] = shop.closed(1)
    shop.await_archived(1)
    site.run("workflow", "erase", "-w", run.workflow_id, "-y")
    site.store.rename(site.directory / "away")
    fields = {"namespace": "shop", "workflow_id": run.workflow_id}
    fields["events"] = {"first_event_id": 1, "history": b"?"}
    with grpc.insecure_channel(site.node.address) as channel:
        method = admin_methods(channel)["ImportRun"]
        call = channel.unary_unary("/everspan.admin.v1.Admin/ImportRun")
        for run_id, code in [(run.run_id, "FAILED_PRECONDITION"), (shop.id, "INVALID_ARGUMENT")]:
            request = request_of(method, fields | {"run_id": run_id})
            assert call.future(request.SerializeToString(), PATIENCE).code().name == code


def test_erasures_outlast_an_older_store_and_reach_its_orphans(site: ArchiveSite) -> None:
    shop = site.start().register()
    folder = site.store / shop.id
    (erased, kept), _ = site.old_runs(shop, 2)
    site.node.stop()
    older = shutil.copytree(folder, site.directory / "older")
    site.node.start()
    early, late, rowless, spared = shop.closed(4)
    shop.await_archived(6)
    site.clock.jump()
    becomes(shop.live, 0)
    newer = objects_in(folder)
    for run in (erased, early):
        site.run("workflow", "erase", "-w", run.workflow_id, "-y")
    site.node.stop()
    shutil.rmtree(folder)
    older.rename(folder)
    site.node.start()
    site.run("archive", "take-over")
    becomes(site.stored, ids([kept]))

    # The lost objects return.
    site.node.stop()
    for name, body in newer.items():
        if name.startswith(("workflows", "histories")):
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_bytes(body)
    site.node.start()
    becomes(lambda: set(site.stored()), set(ids([kept, late, rowless, spared])))
    assert "Erased 1 run" in site.run("workflow", "erase", "-w", late.workflow_id, "-y")
    assert set(site.stored()) == set(ids([kept, rowless, spared]))
    rows = duckdb.sql(f"select run_id from '{folder}/orphans/*.parquet'").fetchall()
    assert set(rows) - {(kept.run_id,)} == {(rowless.run_id,), (spared.run_id,)}

    for table in folder.glob("orphans/*.parquet"):
        table.unlink()
    site.run("workflow", "erase", "-q", "HistoryLength = 0", "-y")
    query = f"WorkflowId = '{rowless.workflow_id}' AND ExecutionStatus = 'Terminated'"
    assert "Erased 1 run" in site.run("workflow", "erase", "-q", query, "-y")
    assert set(site.stored()) == set(ids([kept, spared]))

    (folder / "orphans" / "junk").write_text(kept.run_id)
    said = site.run("workflow", "erase", "-w", kept.workflow_id, "-y", code=1)
    assert "not complete" in said and "orphans/junk" in said
    assert site.stored() == ids([spared])


def test_a_restore_to_a_moment_before_a_move(site: ArchiveSite) -> None:
    shop = site.start().register()
    erased, kept = shop.closed(2)
    shop.await_archived(2)
    site.back_up()

    def moves() -> bool:
        """The writer may still change the folder."""
        shutil.rmtree(site.second / shop.id, ignore_errors=True)
        with contextlib.suppress(OSError):
            shutil.copytree(site.store / shop.id, site.second / shop.id)
        return not shop.refusal(
            "UpdateNamespace", config={"history_archival_uri": str(site.second)}
        )

    becomes(moves, True)
    assert (site.store / shop.id / "moved-to").exists(), "a kill now must not lose the note"
    later = shop.closed(1)
    site.run("workflow", "erase", "-w", erased.workflow_id, "-y")
    shop.await_archived(2)

    shop = site.restore()
    assert shop.status()["tables_url"] == str(site.second / shop.id)
    assert shop.refusal("DescribeWorkflowExecution", execution=erased)[0] == "NOT_FOUND"
    assert shop.archived() == ids([kept, *later])


def test_an_archive_moves_and_outlives_its_cluster(site: ArchiveSite) -> None:
    shop = site.start().register()
    runs, histories = site.old_runs(shop, 2)
    site.run("archive", "retention", "2557d", "-y")
    config, folder = {"history_archival_uri": str(site.second)}, site.second / shop.id
    assert "lacks roots/" in shop.refusal("UpdateNamespace", config=config)[1]
    (site.store / shop.id).rename(folder)
    short = max(folder.glob("histories/*/*"))
    body = short.read_bytes()
    short.write_bytes(body[:-1])
    assert "lacks the end of histories/" in shop.refusal("UpdateNamespace", config=config)[1]
    short.write_bytes(body)
    part = (folder / "activities").rename(site.directory / "not-copied")
    assert "lacks activities/" in shop.refusal("UpdateNamespace", config=config)[1]
    part.rename(folder / "activities")
    shop.call("UpdateNamespace", config=config)
    runs += shop.closed(1)
    shop.await_archived(3)
    assert (shop.archived(), objects_in(site.store)) == (ids(runs), {})

    shop, attach = site.start().register(None), ("archive", "attach", "-y")
    assert f"{folder} (namespace shop, runs: 3," in site.run(*attach, site.second, code=1)
    assert "has no archive" in site.run(*attach, site.store / folder.name, code=1)
    assert "archive.stores" in site.run(*attach, site.directory / folder.name, code=1)
    assert "2557 days" in site.run(*attach, folder)
    assert "shop already uses this archive" in site.run(*attach, folder, "-n", "default", code=1)
    assert [shop.history(run) for run in runs[:2]] == histories

    # Only a replica is left, and it lags.
    site.node.stop()
    replica = shutil.copytree(folder, site.store / folder.name)
    site.node.start()
    runs += shop.closed(1)
    shop.await_archived(4)
    assert "--accept-loss" in site.run(*attach, replica, code=1)
    site.run(*attach, replica, "--accept-loss")
    shop.await_archived(4)
    becomes(site.stored, ids(runs))


def test_a_store_is_checked_when_it_is_named(
    site: ArchiveSite, bucket: stores.Bucket, rclone_bucket: stores.Bucket
) -> None:
    """The archive's own endpoint counts, and not that of backups."""
    own = {"EVERSPAN_ARCHIVE_ENDPOINT": rclone_bucket.environment["EVERSPAN_BACKUP_ENDPOINT"]}
    site.store.touch()
    # Buckets check the time in a signature.
    site.clock.jump(-site.clock.ahead)
    shop = site.start(**bucket.environment, **own, **settings(rclone_bucket.url, site.store))
    shop.register(None)
    for uri, reason in [("", "ignores conditional writes"), (str(site.store), "cannot list")]:
        config = {"history_archival_state": ON, "history_archival_uri": uri}
        code, text = shop.refusal("UpdateNamespace", config=config)
        assert (code, reason in text) == ("FAILED_PRECONDITION", True), text
    assert not shop.status()["exists"]


def test_a_read_has_the_index_and_the_catalogue_rebuilt(site: ArchiveSite) -> None:
    shop = site.start().register()
    runs, histories = site.old_runs(shop, 2)
    for pattern in ("index/*", "catalogue/*/*"):
        for path in (site.store / shop.id).glob(pattern):
            path.write_bytes(bytes(path.stat().st_size))
    becomes(lambda: shop.refusal("DescribeWorkflowExecution", execution=runs[0]), None)
    assert [shop.history(run) for run in runs] == histories
    shop.await_archived(2)


def test_retention_waits_while_the_store_has_lost_runs(site: ArchiveSite) -> None:
    """A take-over then goes on by itself after a failure of the store."""
    shop, plain = site.start().register(), Namespace([site.node.address]).register(None)
    runs = shop.closed(2)
    plain.closed(2)
    shop.await_archived(2)
    (site.store / shop.id).rename(site.directory / "lost")
    becomes(lambda: shop.status()["pending_runs"], 2)
    site.clock.jump()
    becomes(plain.live, 0)
    assert shop.live() == 2
    # The store answers reads, and takes no write.
    (site.store / shop.id).touch()
    assert "keeps trying" in site.run("cluster", "promote", "--accept-loss", code=1)
    (site.store / shop.id).unlink()
    shop.await_archived(2)
    assert shop.archived() == ids(runs)


def test_an_archive_that_the_released_build_wrote(site: ArchiveSite) -> None:
    """That build also reads what this one writes until the cluster's protocol rises."""
    shop = site.start(str(last_release())).register()
    runs, histories = site.old_runs(shop, 3)
    for release, protocol in [(None, 17), (last_release(), 17), (None, 18)]:
        site.node.release = release
        site.node.environment["EVERSPAN_CLUSTER_PROTOCOL_MAX"] = str(protocol)
        site.node.restart()
        assert [shop.history(run) for run in runs] == histories
        runs.append(shop.echo())
        histories.append(shop.history(runs[-1]))
        shop.await_archived(len(runs))
        site.clock.jump()
        becomes(shop.live, 0)
    site.run("workflow", "erase", "-w", runs[0].workflow_id, "-y")
    site.run("workflow", "delete", "-w", runs[1].workflow_id)
    shop.await_archived(4)
    site.pass_days(1)
    site.run("archive", "undelete", "-y")
    assert [shop.history(run) for run in runs[1:]] == histories[1:]
    becomes(site.stored, ids(runs[1:]))
