"""One node writes archives to a directory: settings, retention, erasure, expiry, a lost store."""

from __future__ import annotations

import os
import pathlib
import re
import shutil
import subprocess
import time
import uuid
import zlib
from collections.abc import Iterator

import grpc
import pytest
import requests
from temporalio.api.common.v1 import Payload
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub

from archive_site import ArchiveSite, ids
from archives import (
    HOUR,
    NO_GRACE,
    OFF,
    ON,
    Namespace,
    histories_in,
    objects_in,
    run_ids_in,
)
from nodes import PATIENCE
from support import harness
from support.conversations import words
from support.polling import becomes, until

pytestmark = pytest.mark.everspan


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ArchiveSite]:
    """One for all tests."""
    site = ArchiveSite(tmp_path_factory.mktemp("archive"))
    site.store.mkdir()
    # A batch then has 3 MiB.
    memory = str(384 << 20)
    site.start(EVERSPAN_ARCHIVE_INTERVAL_MS="50", EVERSPAN_NODE_MEMORY_BYTES=memory, **NO_GRACE)
    yield site
    site.node.stop()


def test_states_and_uris(site: ArchiveSite) -> None:
    """They are set as in Temporal, and only below the operator's stores."""
    shop = site.namespace().register(None)
    assert not shop.status()["exists"]
    assert "has no archive" in shop.command("retention", "7d").stderr
    (site.store / "link").symlink_to(site.store.parent)
    for uri in [
        f"{site.store}-other",
        f"{site.store}/../elsewhere",
        f"file://{site.store}/%2e%2e/elsewhere",
        f"{site.store}/link/elsewhere",
        f"{site.store}/.staging",
        f"{site.store}/{uuid.uuid4()}/workflows",
        f"{site.store}/{'x' * 300}",
        "s3://other/bucket",
        "relative",
    ]:
        config = {"history_archival_state": ON, "history_archival_uri": uri}
        code, text = shop.refusal("UpdateNamespace", config=config)
        assert (code, text[:21]) == ("INVALID_ARGUMENT", "Invalid archival URI:"), uri
    (site.store / "link").unlink()
    uri = f"file://{site.store}/teams/shop"
    for config in [{"history_archival_uri": uri}, {"history_archival_state": 9}]:
        assert shop.refusal("UpdateNamespace", config=config)[0] == "INVALID_ARGUMENT"
    assert not shop.status()["exists"]

    config = {"visibility_archival_state": ON, "visibility_archival_uri": uri}
    config = shop.call("UpdateNamespace", config=config).config
    assert config == shop.call("DescribeNamespace").config
    assert (config.history_archival_state, config.visibility_archival_state) == (OFF, ON)
    assert (config.history_archival_uri, config.visibility_archival_uri) == (uri, uri)
    shop.call("UpdateNamespace", config=config)
    shop.echo()
    shop.await_archived(1)
    moved = shop.refusal("UpdateNamespace", config={"history_archival_uri": str(site.store)})
    assert (moved[0], moved[1][:35]) == ("INVALID_ARGUMENT", "Cannot update existing archival URI")

    folders = {name.split("/")[0] for name in objects_in(site.store / "teams" / "shop" / shop.id)}
    assert folders == {"roots", "catalogue", "index", "workflows", "activities"}


def test_a_server_without_stores_says_so(server: harness.Server) -> None:
    """It does not pretend to archive."""
    shop = Namespace([server.address])
    retention = {"workflow_execution_retention_period": {"seconds": HOUR}}
    code, text = shop.refusal("RegisterNamespace", history_archival_state=ON, **retention)
    assert code == "FAILED_PRECONDITION" and "archive.stores" in text
    shop.call("RegisterNamespace", history_archival_state=OFF, **retention)


def test_runs_outlive_their_retention(site: ArchiveSite) -> None:
    """Also those that closed before archival was on, and one whose history needs many pages."""
    shop = site.namespace().register(None)
    runs = shop.closed(5)
    shop.switch(ON)
    large = shop.start()
    for _ in range(4):
        signal = {"signal_name": "more", "input": {"payloads": [Payload(data=os.urandom(400_000))]}}
        shop.call("SignalWorkflowExecution", workflow_execution=large, **signal)
    runs += [shop.echo(b"paid"), shop.close(large)]
    shop.start()
    histories = [shop.history(run) for run in runs]
    shop.await_archived(len(runs))
    site.clock.jump()
    becomes(shop.live, 1)
    assert [shop.history(run) for run in runs] == histories
    assert shop.archived() == ids(runs)
    becomes(lambda: run_ids_in(site.objects(shop)), ids(runs))

    shop.switch(OFF)
    shop.closed(1)
    site.clock.jump()
    becomes(shop.live, 1)
    assert shop.archived() == ids(runs)


def test_small_files_are_merged(site: ArchiveSite) -> None:
    """A day that is over has one file of each kind."""
    shop, runs = site.namespace().register(), []
    for _ in range(3):
        runs += [shop.echo(), shop.echo()]
        shop.await_archived(len(runs))
    histories = [shop.history(run) for run in runs]
    site.pass_days(1)
    becomes(shop.live, 0)

    def crowded() -> list[str]:
        folders = [name.rpartition("/")[0] for name in site.objects(shop) if "/day=" in name]
        return [folder for folder in folders if folders.count(folder) > 1]

    becomes(crowded, [])
    assert [shop.history(run) for run in runs] == histories


def test_a_store_that_is_gone(site: ArchiveSite) -> None:
    """Runs stay beyond their retention until it is back. Other namespaces go on meanwhile."""
    shop, other = site.namespace().register(str(site.second)), site.namespace().register()
    runs = shop.closed(2)
    shop.await_archived(2)
    away = site.second.rename(site.second.with_name("away"))
    runs += shop.closed(3)
    other.closed(2)
    site.pass_days(1)
    becomes(other.live, 0)
    becomes(shop.live, 3)
    assert "does not exist" in shop.status()["problem"]
    becomes(lambda: site.gauge("everspan_archive_oldest_pending_seconds", shop) > 24 * HOUR, True)
    assert site.gauge("everspan_archive_pending_runs", shop) == 3

    # Otherwise the restart would look like a jump of the clock.
    mark = site.node.data_dir / "everspan.clock"
    until(lambda: int(mark.read_text().split()[0]) / 1e9 > time.time() + site.clock.ahead - HOUR)
    # A restarted node finds an empty directory where the store was mounted.
    site.node.restart()
    becomes(lambda: "no longer has the archive" in shop.status()["problem"], True)
    assert shop.live() == 3 and objects_in(site.second) == {}
    shutil.copytree(away, site.second.with_name("back"))
    site.second.with_name("back").rename(site.second)
    shop.await_archived(5)
    becomes(shop.live, 0)
    assert shop.archived() == ids(runs)
    becomes(lambda: site.gauge("everspan_archive_oldest_pending_seconds", shop), 0)


def readable(objects: dict[str, bytes]) -> bytes:
    """The bytes of all objects, and of all that is compressed within them."""
    parts = list(objects.values())
    for name, body in objects.items():
        if name.endswith(".zst"):
            parts += [e.SerializeToString() for events in histories_in(body) for e in events]
        for page in re.finditer(b"\x1f\x8b\x08", body if name.endswith(".parquet") else b""):
            try:
                parts.append(zlib.decompressobj(31).decompress(body[page.start() :]))
            except zlib.error:
                continue
    return b"".join(parts)


def test_erasure_leaves_no_byte(site: ArchiveSite) -> None:
    """Of a run that only the archive has, one that is in both places, and one that is open."""
    shop = site.namespace().register()
    secrets = [uuid.uuid4().hex.encode() for _ in range(5)]
    runs = [shop.echo(secret) for secret in secrets[:3]]
    shop.await_archived(3)
    site.clock.jump()
    becomes(shop.live, 0)
    runs += [shop.echo(secrets[3]), shop.start(data=secrets[4])]
    shop.await_archived(4)
    traces = [
        (s, r.workflow_id.encode(), r.run_id.encode()) for s, r in zip(secrets, runs, strict=True)
    ]

    def found() -> list[int]:
        everything = readable(site.objects(shop))
        return [sum(trace in everything for trace in of_run) for of_run in traces]

    becomes(found, [3, 3, 3, 3, 0])
    histories = [shop.history(run) for run in (runs[0], runs[2])]
    shop.call("DeleteWorkflowExecution", workflow_execution={"workflow_id": runs[1].workflow_id})
    for run in runs[3:]:
        shop.call("DeleteWorkflowExecution", workflow_execution=run)
    shop.await_archived(2)
    assert found() == [3, 0, 3, 0, 0]
    assert [shop.history(run) for run in (runs[0], runs[2])] == histories
    for method, field in [("Describe", "execution"), ("Delete", "workflow_execution")]:
        assert shop.refusal(f"{method}WorkflowExecution", **{field: runs[1]})[0] == "NOT_FOUND"

    other = site.namespace().register()
    assert other.refusal("DeleteWorkflowExecution", workflow_execution=runs[0])[0] == "NOT_FOUND"
    folder = site.store / shop.id
    with grpc.insecure_channel(site.node.address) as channel:
        OperatorServiceStub(channel).DeleteNamespace(DeleteNamespaceRequest(namespace=shop.name))
    becomes(folder.exists, False)


def test_a_deletion_by_filter_reaches_only_the_copies_of_counted_runs(site: ArchiveSite) -> None:
    shop, other = site.namespace().register(), site.namespace().register()
    old = [shop.close(shop.start(f"ann-{n % 2}")) for n in range(3)]
    kept, foreign = shop.closed(1), [other.close(other.start("ann-0"))]
    shop.await_archived(4)
    site.clock.jump()
    becomes(shop.live, 0)
    shop.close(shop.start("ann-both"))
    shop.await_archived(5)
    shop.start("ann-open")
    query = "WorkflowId STARTS_WITH 'ann'"

    def delete(namespace: Namespace, *words: str) -> subprocess.CompletedProcess[str]:
        flags = ["--address", site.node.address, "-n", namespace.name]
        command = ["workflow", "delete", *flags, *words]
        return harness.run_everspan(*command, input="n", timeout=PATIENCE)

    asked = delete(shop, "-q", query)
    assert asked.returncode == 1 and "Delete 2 runs" in asked.stderr
    plain = site.namespace().register(None)
    assert f"0 runs in the namespace {plain.name} of" in delete(plain, "-q", query).stderr
    assert old[2].run_id in delete(shop, "-w", "ann-0").stdout
    shop.await_archived(4)

    job = shop.delete_all(query)
    becomes(lambda: shop.progress(job), (True, 2, 2, 0))
    shop.await_archived(3)
    assert (shop.archived(), other.archived()) == (ids([*kept, *old[:2]]), ids(foreign))


def test_a_deletion_without_a_run_id_goes_on_to_the_earlier_run(site: ArchiveSite) -> None:
    """That one is on its shard and in the archive."""
    shop, workflow = site.namespace().register(), {"workflow_id": "twice"}
    for _ in range(2):
        shop.close(shop.start("twice"))
    shop.await_archived(2)
    wrong = shop.refusal("DeleteWorkflowExecution", workflow_execution=workflow | {"run_id": "x"})
    assert wrong[0] == "INVALID_ARGUMENT"
    for left in (1, 0):
        assert shop.refusal("DeleteWorkflowExecution", workflow_execution=workflow) is None
        shop.await_archived(left)
        assert shop.live() == left


def test_days_expire(site: ArchiveSite) -> None:
    """By the archive's own retention, which the command sets."""
    shop = site.namespace().register()
    shop.closed(2)
    shop.await_archived(2)
    site.pass_days(3)
    kept = shop.closed(1)
    shop.await_archived(3)
    for wrong in ["0d", "36h", "7", "99999d"]:
        assert shop.command("retention", wrong, "-y").returncode != 0
    asked = shop.command("retention", "1d")
    assert asked.returncode != 0 and "2 runs of 3" in asked.stderr, asked.stderr
    assert shop.status()["retention_days"] == 0
    assert re.search("Retention +1 day", shop.command("retention", "1d", "-y").stdout)
    shop.await_archived(1)
    becomes(lambda: run_ids_in(site.objects(shop)), ids(kept))
    assert shop.archived() == ids(kept)
    assert re.search("Retention +for ever", shop.command("retention", "forever").stdout)


def test_histories_follow_when_they_are_switched_on(site: ArchiveSite) -> None:
    """The archive had only the rows of runs that are still on their shards."""
    shop = site.namespace().register(None)
    shop.call("UpdateNamespace", config={"visibility_archival_state": ON})
    runs = shop.closed(3)
    histories = [shop.history(run) for run in runs]
    shop.await_archived(3)
    shop.switch(ON)
    site.clock.jump()
    becomes(shop.live, 0)
    assert [shop.history(run) for run in runs] == histories
    assert shop.archived() == ids(runs)


def test_a_new_archive_gets_what_the_shards_have(site: ArchiveSite) -> None:
    """The lost archive had acknowledged these runs."""
    shop = site.namespace().register()
    runs = shop.closed(2)
    shop.await_archived(2)
    (site.store / shop.id).rename(site.store / f"lost-{shop.name}")
    runs += shop.closed(1)
    becomes(lambda: "no longer has the archive" in shop.status()["problem"], True)
    assert shop.command("take-over").returncode == 0
    shop.await_archived(3)
    assert shop.archived() == ids(runs)


def test_a_deleted_run_is_imported_again(site: ArchiveSite, tmp_path: pathlib.Path) -> None:
    """While its erasure waits for the store."""
    shop, file = site.namespace().register(), tmp_path / "run.json"
    source = site.namespace().register(None)
    workflow_id = source.echo().workflow_id

    def everspan(namespace: Namespace, *words: object) -> str:
        command = [harness.binary(), *words, "-n", namespace.name]
        return subprocess.check_output(command, text=True, timeout=PATIENCE)

    everspan(source, "export", file, "-w", workflow_id, "--address", site.node.address)
    run_id = everspan(shop, "import", file, "--to", site.node.address).split()[1]
    shop.await_archived(1)
    away = (site.store / shop.id).rename(site.store / f"away-{shop.name}")
    run = {"workflow_id": workflow_id, "run_id": run_id}
    shop.call("DeleteWorkflowExecution", workflow_execution=run)
    assert run_id in everspan(shop, "import", file, "--to", site.node.address)
    assert [shop.status()[f"pending_{kind}"] for kind in ("runs", "erasures")] == [1, 1]
    away.rename(site.store / shop.id)
    shop.await_archived(1)
    assert shop.archived() == [run_id]


def test_the_removal_waits_for_the_store(site: ArchiveSite) -> None:
    """Here only the store of the histories is gone."""
    shop, uri = site.namespace().register(None), site.store / "histories-apart"
    uris = {"history_archival_uri": str(uri), "visibility_archival_uri": str(site.store)}
    shop.call("UpdateNamespace", config={"history_archival_state": ON, **uris})
    shop.closed(1)
    shop.await_archived(1)
    folders, away = [site.store / shop.id, uri / shop.id], uri.rename(site.store / "unmounted")
    shop.closed(1)
    becomes(lambda: "no longer has the archive" in shop.status()["problem"], True)
    with grpc.insecure_channel(site.node.address) as channel:
        OperatorServiceStub(channel).DeleteNamespace(DeleteNamespaceRequest(namespace=shop.name))
    # The writer takes some turns meanwhile.
    other = site.namespace().register()
    for count in (1, 2):
        other.closed(1)
        other.await_archived(count)
    assert objects_in(folders[0]) and not uri.exists()
    away.rename(uri)
    becomes(lambda: [folder.exists() for folder in folders], [False, False])


def test_an_operator_abandons_a_lost_archive(site: ArchiveSite) -> None:
    """The warning names the command, which is only for deleted namespaces."""
    shop = site.namespace().register()
    shop.closed(1)
    shop.await_archived(1)
    folder, namespace_id = site.store / shop.id, shop.id
    assert "cannot be removed: none" in shop.command("abandon", namespace_id).stderr
    shutil.rmtree(folder)
    with grpc.insecure_channel(site.node.address) as channel:
        OperatorServiceStub(channel).DeleteNamespace(DeleteNamespaceRequest(namespace=shop.name))
    becomes(lambda: namespace_id in shop.command("abandon", "which").stderr, True)
    assert f"everspan archive abandon {namespace_id}" in site.node.log.read_text()
    assert str(folder) in shop.command("abandon", namespace_id).stdout
    becomes(
        lambda: (
            "the archive of a deleted namespace was left in storage" in site.node.log.read_text()
        ),
        True,
    )
    assert "cannot be removed: none" in shop.command("abandon", namespace_id).stderr


def test_damage_holds_up_only_its_day(site: ArchiveSite) -> None:
    """The runs that it refuses fill more than a batch. The status names it until it is repaired."""
    shop = site.namespace().register()
    runs = [shop.close(shop.start("order"))]
    shop.await_archived(1)
    [catalogue] = (site.store / shop.id / "catalogue").glob("*/*")
    # The writer rebuilds the catalogue as soon as it has this folder.
    away = (site.store / shop.id / "workflows" / catalogue.parent.name).rename(site.store / "day")
    catalogue.write_bytes(b"rubbish")
    shop.call("DeleteWorkflowExecution", workflow_execution=runs.pop())
    runs += [shop.close(shop.start("order", os.urandom(1_500_000))) for _ in range(3)]
    site.pass_days(1)
    erased, kept = (shop.close(shop.start("order")) for _ in range(2))

    def seen() -> tuple[int, int, int, bool]:
        now = shop.status()
        is_named = catalogue.parent.name in now["problem"]
        return now["contents"]["runs"], now["pending_runs"], now["pending_erasures"], is_named

    becomes(seen, (3, 3, 1, True))
    shop.call("DeleteWorkflowExecution", workflow_execution=erased)
    becomes(seen, (2, 3, 1, True))
    away.rename(site.store / shop.id / "workflows" / catalogue.parent.name)
    shop.await_archived(4)
    assert shop.archived() == ids([*runs, kept])


def test_the_page_switches_it_on(site: ArchiveSite) -> None:
    """And shows its state."""
    shop, session = site.namespace().register(None), requests.Session()
    page = f"http://{site.node.http}/ui/{shop.name}/settings"
    assert "Enable archival" in session.get(page, timeout=PATIENCE).text
    form = session.get(f"{page}/archive", timeout=PATIENCE).text
    token = re.search(r'name="form-token" value="([^"]*)"', form)[1]

    def send(**fields: str) -> str:
        fields |= {"form-token": token, "on": "on", "histories": "on"}
        return session.post(f"{page}/archive", data=fields, timeout=PATIENCE).text

    assert "not a whole number" in send(days="soon")
    refused = send(uri="/<b>elsewhere")
    assert "archive.stores" in refused and "<b>elsewhere" not in refused
    assert not shop.status()["exists"]
    assert "On, with histories" in send(days="2,557")
    shop.closed(2)
    shop.await_archived(2)
    shown = session.get(page, timeout=PATIENCE).text
    assert "2 runs" in shown and "2557 days" in shown


def test_repeated_context_is_archived_whole(site: ArchiveSite) -> None:
    shop = site.namespace().register()
    run = shop.start()
    for turn in range(1, 9):
        conversation = {"payloads": [{"data": words(0, 20_000 + 500 * turn).encode()}]}
        shop.call(
            "SignalWorkflowExecution", workflow_execution=run, signal_name="s", input=conversation
        )
    history = shop.history(shop.close(run))
    shop.await_archived(1)
    stored = (body for name, body in site.objects(shop).items() if name.endswith(".zst"))
    assert [events for body in stored for events in histories_in(body)] == [history]


def test_an_archive_needs_histories_that_fit_into_memory(site: ArchiveSite) -> None:
    archived, plain = site.namespace().register(), site.namespace().register(None)
    raise_limit = ["limits", "set", "--history-bytes", "1GiB", "--namespace"]
    assert "archive" in site.run(*raise_limit, archived.name, code=1)
    site.run(*raise_limit, plain.name)
    with pytest.raises(grpc.RpcError, match="--history-bytes must be from 64KiB to 50MiB"):
        plain.switch(ON)
