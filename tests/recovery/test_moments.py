"""Restores to a moment, and the commands that list and check moments."""

from __future__ import annotations

import asyncio
import fcntl
import itertools
import json
import os
import pathlib
import select
import shlex
import shutil
import signal
import subprocess
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any

import pytest
import requests
from restorable import QUEUE, Chatter, Listener
from temporalio.api.batch.v1 import BatchOperationTermination
from temporalio.api.workflowservice.v1 import StartBatchOperationRequest
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, ScheduleSpec

from helpers import working
from support import harness
from support.polling import eventually, retried_async, until
from support.timing import sized

pytestmark = pytest.mark.everspan

ORDERS = 12
PATIENCE = 60


@dataclass
class Timeline:
    """The backups of a server on which a batch terminated all orders. The store is encrypted."""

    store: pathlib.Path
    key: pathlib.Path
    before: datetime
    early_backup: pathlib.Path
    late_backup: pathlib.Path

    def settings(self) -> dict[str, str]:
        return {
            "EVERSPAN_BACKUP_TO": str(self.store),
            "EVERSPAN_BACKUP_KEY_FILE": str(self.key),
            "EVERSPAN_BACKUP_INTERVAL_MS": "200",
            "EVERSPAN_SHARDS_COUNT": "4",
        }

    def flags(self, store: pathlib.Path | None = None) -> list[str]:
        return ["--from", str(store or self.store), "--key-file", str(self.key)]


def everspan(*words: object, code: int = 0, zone: str = "UTC") -> subprocess.CompletedProcess[str]:
    ran = harness.run_everspan(*words, environment={"TZ": zone}, timeout=120)
    assert ran.returncode == code, ran.stdout + ran.stderr
    return ran


def result(*words: object, code: int = 0, zone: str = "UTC") -> Any:
    return json.loads(everspan(*words, "--json", code=code, zone=zone).stdout)


def refusal(*words: object, zone: str = "UTC") -> str:
    return everspan("cluster", "restore", "--check", *words, code=1, zone=zone).stderr


def objects(store: pathlib.Path, kind: str) -> list[pathlib.Path]:
    return sorted(path for path in (store / kind).glob("*/*") if path.name[0].isdigit())


async def count(client: Client, status: str) -> int:
    query = f"WorkflowId STARTS_WITH 'order' AND ExecutionStatus = '{status}'"
    return (await client.count_workflows(query)).count


async def ship(client: Client, timeline: Timeline, name: str) -> None:
    """Waits until a moment has all changes so far. An idle server writes none, so it signals."""
    command = [harness.binary(), "cluster", "restore", "--check", "--json", *timeline.flags()]
    marker = await client.start_workflow(Listener.run, [], id=name, task_queue="nobody")
    now = datetime.now(timezone.utc)

    async def check() -> None:
        ran = subprocess.run(command, capture_output=True)
        if ran.returncode or datetime.fromisoformat(json.loads(ran.stdout)["taken_at"]) <= now:
            await marker.signal(Listener.hear, "tick")
            raise AssertionError(ran.stderr)

    await retried_async(check, AssertionError, timeout=PATIENCE)


async def chat(client: Client, name: str) -> None:
    """Makes all shards send messages."""
    async with working(client, QUEUE, [Chatter, Listener]):
        for n in range(3):
            chatter = await client.start_workflow(Chatter.run, id=f"{name}-{n}", task_queue=QUEUE)

            async def is_long() -> bool:
                return (await chatter.describe()).history_length >= 10

            await eventually(is_long)
            await chatter.signal(Chatter.stop)
            assert await chatter.result()


async def work(server: harness.Process, timeline: Timeline) -> None:
    client = await Client.connect(server.address)
    for n in range(ORDERS):
        await client.start_workflow(Listener.run, [], id=f"order-{n}", task_queue="orders")
    # The backup begins only now, so that its bases have rows.
    server.environment = timeline.settings()
    server.restart()
    client = await Client.connect(server.address)
    await ship(client, timeline, "first")
    action = ScheduleActionStartWorkflow(Listener.run, [], id="nightly", task_queue="nobody")
    await client.create_schedule("nightly", Schedule(action, ScheduleSpec()))
    await client.start_activity(
        "report", id="report", task_queue="nobody", start_to_close_timeout=timedelta(hours=1)
    )
    everspan("cluster", "backup", "--to", timeline.early_backup, "--address", server.address)
    await chat(client, "chatter")
    await ship(client, timeline, "second")
    timeline.before = datetime.now(timezone.utc)
    await client.workflow_service.start_batch_operation(
        StartBatchOperationRequest(
            namespace="default",
            job_id="wrong",
            reason="a mistake",
            visibility_query="WorkflowId STARTS_WITH 'order'",
            termination_operation=BatchOperationTermination(),
        )
    )

    async def are_terminated() -> bool:
        return await count(client, "Terminated") >= ORDERS

    await eventually(are_terminated)
    await ship(client, timeline, "third")
    await ship(client, timeline, "fourth")
    everspan("cluster", "backup", "--to", timeline.late_backup, "--address", server.address)


@pytest.fixture(scope="module")
def timeline(tmp_path_factory: pytest.TempPathFactory) -> Timeline:
    home = tmp_path_factory.mktemp("moments")
    made = Timeline(home / "the store", home / "key", datetime.min, home / "early", home / "late")
    made.store.mkdir()
    everspan("backup", "new-key", made.key)
    server = harness.process(home, home / "data")
    server.environment = {"EVERSPAN_SHARDS_COUNT": "4"}
    with server.killed_afterwards():
        asyncio.run(asyncio.wait_for(work(server, made), 3 * PATIENCE))
    return made


@pytest.fixture
def new(tmp_path: pathlib.Path) -> Iterator[harness.Process]:
    server = harness.process(tmp_path, tmp_path / "data")
    server.environment = {"EVERSPAN_SHARDS_COUNT": "2"}
    with server.killed_afterwards():
        yield server


@pytest.fixture
def copy(timeline: Timeline, tmp_path: pathlib.Path) -> pathlib.Path:
    return pathlib.Path(shutil.copytree(timeline.store, tmp_path / "a copy"))


async def test_a_moment_before_a_wrong_batch_has_the_workflows(
    timeline: Timeline, new: harness.Process
) -> None:
    restore = ["cluster", "restore", *timeline.flags(), "--address", new.address]
    ran = everspan(*restore, "--at", timeline.before.isoformat())
    assert ran.stdout.startswith("restored: ") and " UTC, restore point " in ran.stdout
    everspan("cluster", "thaw", "--address", new.address)
    client = await Client.connect(new.address)
    assert (await count(client, "Running"), await count(client, "Terminated")) == (ORDERS, 0)
    async with working(client, "orders", [Listener]):
        order = client.get_workflow_handle("order-3")
        await order.signal(Listener.hear, "end")
        assert await order.result() == ["end"]
    # The command that it printed for an interruption names the same moment.
    assert result(*shlex.split(ran.stderr.splitlines()[-1])[1:])["was_restored_before"]
    everspan(*restore, code=1)


async def test_an_interrupted_restore_of_the_newest_moment_goes_on(
    timeline: Timeline, new: harness.Process, copy: pathlib.Path
) -> None:
    restore = ["cluster", "restore", *timeline.flags(copy), "--address", new.address]
    # After its check the command prints its command line, and waits there for room in the pipe.
    reader, writer = os.pipe()
    size = fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
    long = ["--store-region", "x" * size, "--json", "--at", "0 seconds ago"]
    segment = objects(copy, "segments")[-2]
    with subprocess.Popen([harness.binary(), *restore, *long], stderr=writer) as running:
        os.close(writer)
        select.select([reader], [], [], PATIENCE)
        segment.rename(copy / "away")
        with os.fdopen(reader) as output:
            text = output.read()
    assert running.returncode == 1 and f"{segment.name} is missing" in text and "unfinished" in text
    (copy / "away").rename(segment)
    for check, code in (("readyz", 200), ("primaryz", 503)):
        reply = requests.get(f"http://{new.http}/{check}", timeout=PATIENCE)
        assert (reply.status_code, reply.text) == (code, "restoring\n")
    assert result("backup", "status", "--address", new.address)["role"] == "restoring"
    promote = ["cluster", "promote", "--address", new.address]
    assert "run it again" in everspan(*promote, code=1).stderr
    other = everspan(*restore, "--at", timeline.before.isoformat(), code=1).stderr
    assert "did not finish" in other and "That is restore point " in other
    assert "is frozen" in everspan(*shlex.split(other.splitlines()[-1])[1:]).stdout
    client = await Client.connect(new.address)
    assert (await count(client, "Running"), await count(client, "Terminated")) == (0, ORDERS)


def test_times_are_read_in_their_zones(timeline: Timeline) -> None:
    def moment(at: str, zone: str = "UTC") -> int:
        return result("cluster", "restore", "--check", *timeline.flags(), "--at", at, zone=zone)[
            "moment"
        ]

    expected = moment(timeline.before.isoformat())
    utc = timeline.before.replace(tzinfo=None)
    india = utc + timedelta(hours=5, minutes=30)
    for at in (f"{india}", f"{utc} UTC", f"{utc}Z", f"{india} +05:30", f"{india} Asia/Kolkata"):
        assert moment(at, "Asia/Kolkata") == expected, at
    assert moment(str(expected)) == expected < moment("0.001s ago") == moment("now")
    ran = everspan(
        "cluster", "restore", "--check", *timeline.flags(), "--at", india, zone="Asia/Kolkata"
    )
    assert "local time" in ran.stderr and " UTC (" in ran.stdout and "+05:30 here)" in ran.stdout


@pytest.mark.parametrize(
    ("at", "expected"),
    [
        ("2999-01-01 00:00", "is in the future. The backup has restore points from "),
        ("2 days ago", "is before the oldest restore point. The backup has restore points from "),
        ("an hour ago", "is before the oldest restore point"),
        ("1h 30m ago", "is before the oldest restore point"),
        ("99999", "there is no restore point 99999. The backup has restore points from "),
        ("0", "there is no restore point 0"),
        ("2025-10-26 02:30", 'write "2025-10-26 02:30:00 +02" for the first'),
        ("2025-10-26 02:30:00 +02", "2025-10-26 00:30:00 UTC"),
        ("2025-03-30 02:30", "never occurred"),
        ("2025-07-01 12:00 CET", "is not a valid time"),
        ("2025-07-01", "is not a valid time"),
        ("10 minutes", "is not a valid time"),
        ("1 month ago", "is not a valid time"),
        ("", "is not a valid time"),
    ],
)
def test_a_wrong_time_is_explained(timeline: Timeline, at: str, expected: str) -> None:
    assert expected in refusal(*timeline.flags(), "--at", at, zone="Europe/Berlin")


def test_wrong_sources_and_keys_are_explained(timeline: Timeline, tmp_path: pathlib.Path) -> None:
    assert "omit --at" in refusal("--from", timeline.late_backup, "--at", "now")
    assert "is not a backup" in refusal("--from", tmp_path)
    assert "--config" in refusal()
    assert "TZ names no" in refusal(
        *timeline.flags(), "--at", "2025-07-01 12:00", zone="Nowhere/Land"
    )
    everspan("backup", "new-key", tmp_path / "other")
    for flags in ([], ["--key-file", tmp_path / "other"]):
        text = refusal("--from", timeline.store, *flags)
        assert "key" in text and "damaged" not in text


KINDS = ["segments", "manifests", "meta", "bases"]
DAMAGES = ["changed", "missing", "swapped", "cut"]
FAULTS = sized(zip(KINDS, DAMAGES, strict=True), itertools.product(KINDS, DAMAGES))


@pytest.mark.parametrize(("kind", "damage"), list(FAULTS))
def test_a_faulty_object_is_named_and_an_earlier_moment_offered(
    timeline: Timeline, copy: pathlib.Path, kind: str, damage: str
) -> None:
    newest = result("cluster", "restore", "--check", *timeline.flags())["moment"]
    written = [path for path in objects(copy, kind) if int(path.name[:12]) <= newest]
    path = written[-2 if kind == "manifests" else -1]
    body = path.read_bytes()
    if damage == "missing":
        path.unlink()
    else:
        changed = body[:-20] + bytes([body[-20] ^ 1]) + body[-19:]
        swapped = objects(copy, "segments")[0].read_bytes()
        path.write_bytes(
            {"changed": changed, "cut": body[: len(body) // 2], "swapped": swapped}[damage]
        )
    text = refusal(*timeline.flags(copy))
    what = "missing" if damage == "missing" else "damaged"
    assert f"object {path.relative_to(copy)} is {what}" in text
    if kind == "bases":
        assert "No complete restore point" in text
    else:
        offered = result(*shlex.split(text.splitlines()[-1])[1:])
        assert offered["moment"] == int(path.name[:12]) - 1


async def test_a_damaged_moment_changes_nothing(
    timeline: Timeline, new: harness.Process, copy: pathlib.Path
) -> None:
    objects(copy, "manifests")[-1].write_bytes(b"")
    restore = ["cluster", "restore", *timeline.flags(copy), "--address", new.address]
    text = everspan(*restore, "--api-key=secret", code=1).stderr
    assert "is damaged" in text and "secret" not in text
    assert result("backup", "list", *timeline.flags(copy), code=1)["unreadable"][0] in text
    assert await count(await Client.connect(new.address), "Terminated") == 0


def test_list_takes_the_store_from_a_configuration(
    timeline: Timeline, tmp_path: pathlib.Path
) -> None:
    config = tmp_path / "everspan.toml"
    config.write_text(f'[backup]\nto = "{timeline.store}"\nkey_file = "{timeline.key}"\n')
    listing = result("backup", "list", "--config", config)
    (only,) = listing["ranges"]
    assert only["last"] == int(objects(timeline.store, "manifests")[-1].name) and only["epoch"] == 1
    assert listing["encrypted"] is True and listing["unreadable"] == []
    assert result("cluster", "restore", "--check", "--config", config, "--at", only["from"])
    text = everspan("backup", "list", "--config", config).stdout
    assert f"{only['first']}-{only['last']} " in text and ": encrypted\n" in text


async def test_a_gap_is_listed_and_a_time_in_it_gets_a_warning(tmp_path: pathlib.Path) -> None:
    store, server = tmp_path / "store", harness.process(tmp_path, tmp_path / "data")
    timeline = Timeline(store, tmp_path / "key", datetime.min, tmp_path, tmp_path)
    store.mkdir()
    everspan("backup", "new-key", timeline.key)
    server.environment = {**timeline.settings(), "EVERSPAN_BACKUP_LOG_BYTES_MAX": "65536"}
    with server.killed_afterwards():
        client = await Client.connect(server.address)
        await ship(client, timeline, "first")
        store.rename(tmp_path / "away")
        for n in range(30):
            words = [os.urandom(200_000).hex()]
            await client.start_workflow(Listener.run, words, id=f"large-{n}", task_queue="nobody")
        during = datetime.now(timezone.utc).isoformat()
        # The last checkpoint drops the log beyond the limit.
        server.stop()
        (tmp_path / "away").rename(store)
        server.start()
        await ship(client, timeline, "second")
    listing = result("backup", "list", *timeline.flags())
    assert [gap["reason"] for gap in listing["gaps"]] == ["new snapshots were needed"]
    ran = everspan("cluster", "restore", "--check", *timeline.flags(), "--at", during)
    assert f"has a gap after restore point {listing['ranges'][0]['last']} " in ran.stderr


def test_verify_reads_everything(timeline: Timeline, tmp_path: pathlib.Path) -> None:
    verify = ["backup", "verify", "--scratch-dir", tmp_path]
    report = result(*verify, *timeline.flags(), "--max-age", "1h")
    assert report["ok"] and report["open_workflows"] == 4 and report["workflows"] > ORDERS + 16
    assert (report["schedules"], report["activities"]) == (1, 1)
    once = result(*verify, "--from", timeline.late_backup, "--max-age", "0s", code=1)
    assert once["workflows"] == report["workflows"] and once["events"] >= report["events"]
    assert len(once["faults"]) == 1 and "--max-age" in once["faults"][0]
    assert not list(tmp_path.iterdir())


def test_verify_finds_shards_of_different_moments(
    timeline: Timeline, tmp_path: pathlib.Path
) -> None:
    mixed = pathlib.Path(shutil.copytree(timeline.late_backup, tmp_path / "mixed"))
    manifest = json.loads((mixed / "backup.json").read_text())
    early = json.loads((timeline.early_backup / "backup.json").read_text())
    for name in ("shard-1", "shard-2"):
        shutil.copy(timeline.early_backup / name, mixed / name)
        manifest["parts"][name] = early["parts"][name]
    manifest["sum"] = zlib.crc32(json.dumps({**manifest, "sum": 0}, separators=(",", ":")).encode())
    (mixed / "backup.json").write_text(json.dumps(manifest))
    everspan("cluster", "restore", "--check", "--from", mixed)
    text = everspan("backup", "verify", "--from", mixed, code=1).stderr
    assert "it would be delivered twice" in text or "is lost" in text


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_verify_leaves_nothing(
    timeline: Timeline, tmp_path: pathlib.Path, number: signal.Signals
) -> None:
    command = [harness.binary(), "backup", "verify", "--scratch-dir", tmp_path, *timeline.flags()]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as running:
        until(lambda: list(tmp_path.iterdir()))
        running.send_signal(number)
    assert running.returncode != 0
    until(lambda: not list(tmp_path.iterdir()))
