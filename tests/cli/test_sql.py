"""`everspan sql`, over live and archived runs."""

from __future__ import annotations

import asyncio
import csv
import io
import json
import os
import pathlib
import pty
import re
import select
import signal
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any

import grpc
import pytest
from guarded import ADMIN_KEY, metadata
from temporalio import activity, workflow
from temporalio.api.enums.v1 import ArchivalState
from temporalio.api.namespace.v1 import NamespaceConfig
from temporalio.api.workflowservice.v1 import (
    ListArchivedWorkflowExecutionsRequest,
    UpdateNamespaceRequest,
)
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import (
    RetryPolicy,
    SearchAttributeKey,
    SearchAttributePair,
    TypedSearchAttributes,
)
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from archives import Clock, settings
from support.harness import Process, admin_key_setting, binary, process
from support.polling import becomes, eventually
from support.rpcs import CONFIRMED_RETENTION

pytestmark = pytest.mark.everspan

HOSTILE = ["=1+1", " @sum(a1)", "-2", 'a"b,\nc', "\x1b[2J\u202e\x9b"]
MANUAL = pathlib.Path(__file__).parents[2] / "docs/guides/sql.md"
COUNTS = """select (select count(*) from workflows) w, (select count(*) from activities) a,
    (select count(*) from children) c, (select count(*) from timers) t"""
# Four orders with a child each, and one open run for each hostile ID.
ALL_ROWS = [{"w": 8 + len(HOSTILE), "a": 4, "c": 4, "t": 4}]
CUSTOMER = SearchAttributeKey.for_keyword("CustomerId")
TIMERS = 800
ENABLED = ArchivalState.ARCHIVAL_STATE_ENABLED
DISABLED = ArchivalState.ARCHIVAL_STATE_DISABLED
ARCHIVES = {"history_archival_state": ENABLED, "visibility_archival_state": ENABLED}
EXPIRES = {"workflow_execution_retention_ttl": timedelta(hours=1)}
DUE = SearchAttributePair(
    SearchAttributeKey.for_datetime("Due"), datetime(2020, 5, 6, 1, tzinfo=timezone.utc)
)
ENDLESS = "with recursive n(i) as (select 1 union all select i + 1 from n) select {} from n"


@activity.defn
async def charge(fails: bool) -> None:
    if fails or activity.info().attempt == 1:
        raise ApplicationError("declined", type="Card")


@workflow.defn(sandboxed=False)
class Pack:
    @workflow.run
    async def run(self) -> None:
        pass


@workflow.defn(sandboxed=False)
class Order:
    @workflow.run
    async def run(self, fails: bool) -> None:
        await workflow.sleep(0.001)
        await workflow.execute_child_workflow(Pack.run)
        retries = RetryPolicy(timedelta(milliseconds=1), maximum_attempts=2)
        await workflow.execute_activity(
            charge, fails, start_to_close_timeout=timedelta(minutes=1), retry_policy=retries
        )


@workflow.defn(sandboxed=False)
class Sleeps:
    @workflow.run
    async def run(self) -> None:
        for _ in range(TIMERS):
            asyncio.get_running_loop().call_later(3_600, print)


async def configure(client: Client, **fields: Any) -> None:
    request = UpdateNamespaceRequest(namespace=client.namespace, config=NamespaceConfig(**fields))
    await client.workflow_service.update_namespace(request, metadata=CONFIRMED_RETENTION)


@dataclass
class Cluster:
    server: Process
    clock: Clock

    def words(self, *words: str, key: str = ADMIN_KEY) -> list[Any]:
        return [binary(), *words, "--address", self.server.address, "--tls=false", "--api-key", key]

    def sql(self, *words: str, key: str = ADMIN_KEY) -> subprocess.CompletedProcess[str]:
        command = self.words("sql", *words, key=key)
        return subprocess.run(command, capture_output=True, text=True, timeout=60)

    def rows(self, *words: str) -> list[dict[str, Any]]:
        done = self.sql(*words, "-o", "json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    async def client(self, namespace: str) -> Client:
        address = self.server.address
        return await Client.connect(address, namespace=namespace, api_key=ADMIN_KEY, tls=False)


async def fill(client: Client) -> None:
    async def order(n: int) -> None:
        attributes = TypedSearchAttributes([SearchAttributePair(CUSTOMER, f"c{n % 2}"), DUE])
        try:
            await client.execute_workflow(
                Order.run, n == 0, id=f"o{n}", task_queue="q", search_attributes=attributes
            )
        except WorkflowFailureError:
            assert n == 0

    async with Worker(client, task_queue="q", workflows=[Order, Pack], activities=[charge]):
        await asyncio.gather(*map(order, range(4)))
    for name in HOSTILE:
        await client.start_workflow("Waits", id=name, task_queue="nobody")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("sql")
    (store := directory / "store").mkdir()
    names = ["default", "kept", "crowd"]
    flags = [f"--namespace={name}" for name in names] + ["--search-attribute=CustomerId=Keyword"]
    server = process(directory, arguments=[*flags, "--search-attribute=Due=Datetime"])
    clock, keys = Clock(directory), admin_key_setting(directory, ADMIN_KEY)
    server.environment = settings(store) | clock.environment | keys
    server.start()
    own = Cluster(server, clock)

    async def fill_both() -> None:
        await asyncio.gather(fill(await own.client("default")), fill(await own.client("kept")))

    try:
        asyncio.run(fill_both())
        yield own
    finally:
        server.stop()


def test_statuses_have_their_usual_spellings(cluster: Cluster) -> None:
    for source in [
        "workflows where status = X",
        'workflows w where X == w."STATUS"',
        "workflows where status in ('timed_out', X, 'cancelled', 'Continued-As-New')",
        "workflows where not status is not X",
        "workflows where lower(status) = X",
        "workflows where status like X and status like 'fai%'",
        "workflows where case status when 'RUNNING' then 0 when X then 1 end",
        "timers t join activities a using (run_id) where t.status = 'fired' and a.status = X",
        "(select * from activities) where status = X",
        "(select status as outcome from workflows) where outcome = X",
        "(select lower(status) as status from workflows where status = X) where status = 'failed'",
    ]:
        count = f"(select count(*) from {source})"
        spellings = ["'FAILED'", "'failed'", "'WORKFLOW_EXECUTION_STATUS_FAILED'"]
        [row] = cluster.rows("select " + ", ".join(count.replace("X", s) for s in spellings))
        assert list(row.values()) == [1, 1, 1], source
        done = cluster.sql("select " + count.replace("X", "'Faild'"))
        assert done.returncode == 1 and "unknown status 'Faild'" in done.stderr, source
    assert "Fired" in cluster.sql("select 1 from timers where status = 'Completed'").stderr
    column = "sum(status = 'FAILED')"
    assert cluster.rows(f"select {column} from workflows") == [{column: 1}]
    [read] = cluster.rows("--explain", "select 1 from workflows where status = 'TIMED_OUT'")
    assert read["filter"] == "ExecutionStatus = 'TimedOut'"
    for own in [
        "t as (select iif(status = 'Failed', 'bad', 'ok') status from workflows)",
        "t(status) as (select iif(status = 'Failed', 'bad', 'ok') from workflows)",
        "t as (select status from workflows union select 'bad')",
    ]:
        assert cluster.rows(f"with {own} select * from t where status = 'bad'") == [
            {"status": "bad"}
        ]


def test_answers(cluster: Cluster) -> None:
    failed = (
        "select type, count(*), avg(duration) from workflows where status = 'Failed' group by 1"
    )
    done = cluster.sql(failed)
    assert re.fullmatch(r"type +count\(\*\) +avg\(duration\)\nOrder +1 +\d+\.\d+\n", done.stdout)
    assert "has no archive" in done.stderr and "\x1b" not in done.stderr
    assert cluster.rows(COUNTS) == ALL_ROWS
    joined = """select w.status, a.attempts, a.failure_type, count(*) n
        from workflows w join activities a using (run_id) group by 1 order by 1"""
    assert [list(row.values()) for row in cluster.rows(joined)] == [
        ["Completed", 2, "Card", 3],
        ["Failed", 2, "Card", 1],
    ]
    recent = """select count(*) n from workflows where close_time > datetime('now', '-1 hour')
        and abs((julianday(close_time) - julianday(execution_time)) * 86400 - duration) < .01"""
    assert cluster.rows(recent) == [{"n": 8}]
    assert cluster.rows("select count(*) n from timers", "-q", "CustomerId = 'c1'") == [{"n": 2}]
    attribute = """select distinct value from workflows, json_each(search_attributes)
        where key = 'CustomerId' order by 1"""
    assert cluster.rows(attribute) == [{"value": "c0"}, {"value": "c1"}]
    numbers = "select median(value) a, percentile(value, 75) a from json_each('[4, 1, null, 2, 3]')"
    assert cluster.rows(numbers) == [{"a": 2.5, "a:2": 3.25}]
    assert len(cluster.rows("select * from workflows limit 3")) == 3


@pytest.mark.parametrize(
    "due", ["w.search_attributes ->> 'Due'", "json_extract(search_attributes, '$.Due')", "due"]
)
def test_an_attributes_time_is_read_right_or_refused(cluster: Cluster, due: str) -> None:
    select = "select search_attributes ->> 'Due' as due from workflows w where "
    right = f"""{due} between '2020-05-06' and '2020-05-06T08:00:00Z' and {due} < date(close_time)
        and {due} < coalesce(date(close_time), '9999')
        and unixepoch({due}) < unixepoch('2020-05-06 08:00')
        and search_attributes ->> 'CustomerId' > '2020-05-06 08:00'"""
    assert cluster.rows(select + right) == [{"due": "2020-05-06T01:00:00Z"}] * 4
    for wrong in [
        "< datetime('now')",
        "< w.close_time",
        "> '2020-05-06T02:00+02:00'",
        "> 9",
        "- 1",
        "< coalesce(close_time, start_time)",
    ]:
        done = cluster.sql(f"{select} {due} {wrong}")
        assert (done.returncode, done.stdout) == (1, "") and "unixepoch" in done.stderr, wrong


CHOICES = [
    "coalesce(X, datetime('now'), '9999')",
    "iif(duration > 1, null, X)",
    "nullif(X, 0)",
    "max(X, start_time)",
    "case type when 'a' then X else null end",
    "case when case 1 when 1 then 2 end then start_time else X end",
    "(select distinct X as t from workflows union all select null)",
    "(X)",
]


def test_a_time_is_followed_through_choices(cluster: Cluster) -> None:
    select, right = "select 1 from workflows w where ", []
    wrong = ["X > '2020-05-06T08:00Z'", "2020 < X", "X - 1"]
    for n, outer in enumerate(CHOICES):
        choice = outer.replace("X", CHOICES[n - 1])
        moment = choice.replace("X", "w.close_time")
        done = cluster.sql(select + wrong[n % 3].replace("X", moment))
        assert done.returncode == 1 and "unixepoch" in done.stderr, moment
        right += [f"{moment} > '2020-05-06 08:00'", f"unixepoch({moment}) - 1"]
        right.append(choice.replace("X", "ifnull(close_time, 'open')") + " = 'open'")
    right += [f"{test} (select close_time from workflows) = 1" for test in ("exists", "'' in")]
    assert cluster.rows(select + " or ".join(right))


def test_the_questions_of_the_manual(cluster: Cluster) -> None:
    statements = re.findall(r"```sql\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    assert len(statements) == 5
    for statement in statements:
        assert cluster.rows(statement), statement
        assert all(read["filter"] for read in cluster.rows(statement, "--explain")), statement
    assert {row["table"] for row in cluster.rows("--schema")} == set(
        re.findall(r"^\| `(\w+)` \|", MANUAL.read_text(), re.MULTILINE)
    )


def test_texts_stay_texts(cluster: Cluster) -> None:
    statement = (
        "select workflow_id \"=id\", -2 n from workflows where type = 'Waits' order by start_time"
    )
    assert [row["=id"] for row in cluster.rows(statement)] == HOSTILE
    cells = list(csv.reader(io.StringIO(cluster.sql(statement, "-o", "csv").stdout)))
    guarded = [f"'{text}" for text in HOSTILE[:3]] + HOSTILE[3:]
    assert cells == [["'=id", "n"], *([text, "-2"] for text in guarded)]
    # A spreadsheet that splits at semicolons sees no quotes after the first column.
    inner = """select 1 n, 'a;=1;"+2' || char(10) || ' @b' || char(9) || '-c;d' t"""
    shown = cluster.sql(inner, "-o", "csv").stdout
    assert shown == '"n","t"\n1,"a;\'=1;\'""+2\n\' @b\t\'-c;d"\n'
    for output in ("table", "json", "csv"):
        main, terminal = pty.openpty()
        command = cluster.words("sql", statement, "-o", output)
        subprocess.run(command, stdout=terminal, stderr=subprocess.DEVNULL, timeout=60, check=True)
        shown = os.read(main, 1 << 16).decode()
        os.close(main), os.close(terminal)
        assert "[2J" in shown and not set(shown) & set("\x1b\u202e\x9b")


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("attach '{file}' as other", "only SELECT"),
        ("vacuum into '{file}'", "only SELECT"),
        ("delete from workflows returning 1", "only SELECT"),
        ("pragma user_version = 1", "only SELECT"),
        ("select 1; select 2", "one statement"),
        ("select load_extension('{file}')", "only SELECT"),
        ("select nme from workflows", "no such column: nme"),
        ('select 1 from workflows where status = "Failed"', "single-quotes"),
        ("select \x1b from workflows", "\\u{1b}"),
        ("select percentile(1, 101)", "from 0 to 100"),
        ("select median(type) from workflows", "need numbers"),
        ("select t - 1 from (select max(w.close_time) t from workflows w)", "year of a time"),
        ("select date(close_time) d from workflows where d > 2020", "does not compare"),
        ("select ?", "parameter"),
        ("/* */;", "empty"),
    ],
)
def test_refusals(cluster: Cluster, tmp_path: pathlib.Path, statement: str, message: str) -> None:
    done = cluster.sql(statement.format(file=tmp_path / "other.db"))
    assert (done.returncode, done.stdout) == (1, "") and message in done.stderr, done.stderr
    assert not list(tmp_path.iterdir())


def test_roles(cluster: Cluster) -> None:
    def key(role: str) -> str:
        words = cluster.words("keys", "create", "--role", role, "--namespace", "default")
        return subprocess.check_output(words, text=True, timeout=60).strip()

    reader = key("read")
    assert cluster.sql(COUNTS, key=reader).returncode == 0
    for namespace, caller in [("kept", reader), ("none", reader), ("default", key("worker"))]:
        done = cluster.sql(COUNTS, "-n", namespace, key=caller)
        assert (
            done.stdout == "" and f"needs the role read in the namespace {namespace}" in done.stderr
        )
    assert "invalid query" in cluster.sql(COUNTS, "-q", "Nothing = 1").stderr

    # The columns that SQL hides, and a token that the server did not make.
    request = b"\x0a\x07default\x12\x09workflows"
    with grpc.insecure_channel(cluster.server.address) as channel:
        read = channel.unary_unary("/everspan.admin.v1.Admin/ReadTable")
        for more in (b"\x1a\x04memo", b"\x1a\x04type" * 2, b"\x32\x03abc"):
            with pytest.raises(grpc.RpcError) as refusal:
                read(request + more, metadata=metadata(reader), timeout=30)
            assert refusal.value.code() == grpc.StatusCode.INVALID_ARGUMENT


def test_a_closed_pipe_and_ctrl_c(cluster: Cluster) -> None:
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(cluster.words("sql", ENDLESS.format("i")), **pipes) as command:
        assert command.stdout.readline() == b"i\n"
        command.stdout.close()
        assert (command.wait(60), command.stderr.read()) == (0, b"")

    # A node that never answers leaves time for the progress.
    main, terminal = pty.openpty()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        words = [binary(), "sql", COUNTS, "--address", f"127.0.0.1:{silent.getsockname()[1]}"]
        with subprocess.Popen(words, stderr=terminal, env={"TERM": "xterm"}) as command:
            shown = b""
            while b"workflows: 0 rows" not in shown and select.select([main], [], [], 30)[0]:
                shown += os.read(main, 1_000)
            command.send_signal(signal.SIGINT)
            assert command.wait(30) == -signal.SIGINT and b"Reading live workflows" in shown
    os.close(main), os.close(terminal)


async def test_pages(cluster: Cluster) -> None:
    """Large memos end the pages of workflows, and many timers those of timers."""
    client = await cluster.client("crowd")
    memo = {"large": "x" * 900_000}
    async with Worker(client, task_queue="q", workflows=[Sleeps]):
        runs = [
            client.execute_workflow(
                Sleeps.run, id=f"{n}", task_queue="q", memo=memo if n < 4 else {}
            )
            for n in range(7)
        ]
        await asyncio.gather(*runs)
    counts = [{"w": 7, "a": 0, "c": 0, "t": 7 * TIMERS}]
    assert cluster.rows(COUNTS, "-n", "crowd") == counts
    await configure(client, **ARCHIVES, **EXPIRES)
    cluster.clock.jump()
    becomes(
        lambda: cluster.rows("select 1 from workflows", "-n", "crowd", "--skip-archive"),
        [],
        timeout=90,
    )
    assert cluster.rows(COUNTS, "-n", "crowd") == counts


async def test_each_run_counts_once_on_its_way_to_the_archive(cluster: Cluster) -> None:
    tables = ["workflows", "activities", "children", "timers"]

    def everything() -> list[Any]:
        return [cluster.rows(f"select * from {t} order by run_id", "-n", "kept") for t in tables]

    async def archived() -> int:
        request = ListArchivedWorkflowExecutionsRequest(namespace="kept", page_size=100)
        listed = await client.workflow_service.list_archived_workflow_executions(request)
        return len(listed.executions)

    async def has_archived_all() -> bool:
        assert cluster.rows(COUNTS, "-n", "kept") == ALL_ROWS
        return await archived() >= 8

    def has_expired_all() -> bool:
        assert cluster.rows(COUNTS, "-n", "kept") == ALL_ROWS
        return cluster.rows(COUNTS, "-n", "kept", "--skip-archive")[0]["w"] <= len(HOSTILE)

    client, live = await cluster.client("kept"), everything()
    await configure(client, **ARCHIVES)
    await eventually(has_archived_all, timeout=90)
    assert everything() == live

    await configure(client, **EXPIRES)
    cluster.clock.jump()
    await eventually(has_expired_all, timeout=90)
    assert everything() == live
    done = cluster.sql("select workflow_id from workflows where status = 'Failed'", "-n", "kept")
    assert (done.stdout, done.stderr) == ("workflow_id\no0\n", "")

    # The command names the runs that neither the shards nor the archive keep.
    await configure(client, **dict.fromkeys(ARCHIVES, DISABLED))
    assert "Archival is off" in cluster.sql(COUNTS, "-n", "kept").stderr
    await configure(client, **ARCHIVES)
    retention = cluster.words("archive", "retention", "30d", "-y", "-n", "kept")
    subprocess.run(retention, capture_output=True, timeout=60, check=True)
    note = "note: The archive drops runs 30 days after their end.\n"
    assert cluster.sql(COUNTS, "-n", "kept").stderr == note
