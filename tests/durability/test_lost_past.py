"""Data goes back in time, and its event IDs come again for other work. A token of the past that
was lost fits none of it. A token of the past that was kept still works.

The calls come from the table of RPCs: one that takes a token of an execution needs a case here.
"""

from __future__ import annotations

import contextlib
import pathlib
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

import pytest
import pytest_asyncio
from temporalio.client import Client
from temporalio.service import RPCError

import tokens as t
from nodes import cluster as make
from support import harness
from support.harness import Process
from support.rpc_table import ROWS
from support.tools import last_release
from tokens import Subject

pytestmark = pytest.mark.everspan


@dataclass(frozen=True)
class Case:
    rpc: str
    prepare: Callable[[Subject], Awaitable[None]]
    take: Callable[[Subject], Awaitable[bytes]]
    hand_back: Callable[[Subject, bytes], Awaitable[bool]]
    # False if the token is for seconds only, or for what no backup has.
    lasts: bool = True
    # True if the execution changes by itself, so that even a new token may be out of date.
    is_restless: bool = False

    def __str__(self) -> str:
        return f"{self.rpc} of {self.take.__name__}"


# By the columns `execution` and its token in the table: what is there, and how a task comes.
TASKS = {
    ("Workflow", "TaskToken"): [
        (t.idle_workflow, t.polled_task),
        (t.idle_workflow, t.returned_task),
    ],
    ("Workflow", "QueryToken"): [(t.idle_workflow, t.query_task)],
    ("AnyActivity", "TaskToken"): [
        (t.idle_workflow, t.polled_activity),
        (t.idle_workflow, t.eager_activity),
        (t.waiting_activity, t.standalone_activity),
    ],
    ("AnyOperation", "NexusToken"): [
        (t.idle_caller, t.operation_of_workflow),
        (t.waiting_operation, t.standalone_operation),
    ],
}
# What an answer needs besides its token.
FIELDS = {
    "RespondNexusTaskCompleted": {"response": {"start_operation": {"sync_success": {}}}},
    "RespondNexusTaskFailed": {"failure": {"nexus_handler_failure_info": {"type": "INTERNAL"}}},
}


def pages(rpc: str, **fields: object) -> Case:
    return Case(rpc, t.idle_workflow, t.first_page(rpc, **fields), t.next_page(rpc, **fields))


def watcher(rpc: str, prepare: Callable[[Subject], Awaitable[None]], id: str, queue: str) -> Case:
    # The requests of an operation time out within seconds.
    is_restless = queue == "Nexus"
    take, hand_back = t.description(rpc, id, queue), t.long_poll(rpc, id)
    return Case(rpc, prepare, take, hand_back, not is_restless, is_restless)


ANSWERS = [
    Case(
        row.name,
        prepare,
        take,
        t.answer(row.name, **FIELDS.get(row.name, {})),
        lasts=row.token == "TaskToken",
    )
    for row in ROWS
    if row.token
    for prepare, take in TASKS[row.subject, row.token]
] + [
    Case("/nexus/callback", t.idle_caller, take, t.complete_operation)
    for take in (t.callback_of_polled_task, t.callback_of_returned_task)
]
READERS = [
    pages("GetWorkflowExecutionHistory", maximum_page_size=5),
    pages("GetWorkflowExecutionHistory", wait_new_event=True),
    pages("GetWorkflowExecutionHistoryReverse", maximum_page_size=1),
    watcher("DescribeActivityExecution", t.waiting_activity, "activity_id", "Activity"),
    watcher("DescribeNexusOperationExecution", t.waiting_operation, "operation_id", "Nexus"),
]


def test_every_token_of_an_execution_has_a_case() -> None:
    fields = {"task_token", "next_page_token", "long_poll_token"}
    about_one = [row for row in ROWS if row.subject != "Nothing"]
    wanted = {row.name for row in about_one if fields & set(row.method.input_type.fields_by_name)}
    wanted |= {row.name for row in ROWS if "task_token" in row.method.input_type.fields_by_name}
    assert wanted | {"/nexus/callback"} == {case.rpc for case in ANSWERS + READERS}


class Story:
    """Each case on two executions: one hands out its token before the backup, and one after it."""

    def __init__(self, name: str, cases: list[Case]) -> None:
        self.name, self.cases = name, cases
        self.kept: dict[int, bytes] = {}
        self.lost: dict[int, list[bytes]] = {n: [] for n in range(len(cases))}
        self.subjects: list[Subject] = []

    async def each(
        self, node: Process, step: Callable[[int, Case, Subject, Subject], Awaitable[None]]
    ) -> None:
        client = await Client.connect(node.address)
        for n, case in enumerate(self.cases):
            both = [Subject(client, str(node.http), f"{self.name}-{n}-{w}") for w in "ab"]
            self.subjects += both
            await step(n, case, *both)

    async def before_the_backup(self, node: Process) -> None:
        async def step(n: int, case: Case, early: Subject, late: Subject) -> None:
            await case.prepare(late)
            if case.lasts:
                await case.prepare(early)
                self.kept[n] = await case.take(early)

        await self.each(node, step)

    async def after_the_backup(self, node: Process) -> None:
        async def step(n: int, case: Case, _: Subject, late: Subject) -> None:
            self.lost[n].append(await case.take(late))

        await self.each(node, step)
        self.end_queries()

    async def check(self, node: Process) -> None:
        """The same happens again in a cluster that went back to the backup."""
        wrong = []

        async def step(n: int, case: Case, early: Subject, late: Subject) -> None:
            fresh = await case.take(late)
            for lost in self.lost[n]:
                if await case.hand_back(late, lost):
                    wrong.append(f"{case}: a lost token is taken")
            if not case.is_restless and not await case.hand_back(late, fresh):
                wrong.append(f"{case}: a new token is refused")
            if case.lasts and not await case.hand_back(early, self.kept[n]):
                wrong.append(f"{case}: a token from before the backup is refused")
            self.lost[n].append(fresh)

        await self.each(node, step)
        self.end_queries()
        assert wrong == []

    def end_queries(self) -> None:
        for subject in self.subjects:
            for query in subject.queries:
                query.cancel()


def everspan(*arguments: object) -> None:
    done = harness.run_everspan(*arguments, timeout=120)
    assert done.returncode == 0, done.stderr


class Nodes:
    """Single nodes, one after the other."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.directory = directory
        self.all: list[Process] = []

    def new(self, backup: pathlib.Path | None = None, release: str = "") -> Process:
        self.end()
        node = harness.process(self.directory, self.directory / f"data-{len(self.all)}")
        node.release = pathlib.Path(release) if release else None
        self.all.append(node)
        node.start()
        if backup:
            everspan("cluster", "restore", "--from", backup, "--address", node.address)
            everspan("cluster", "promote", "--address", node.address)
        return node

    def backup(self) -> pathlib.Path:
        to = self.directory / f"backup-{len(self.all)}"
        everspan("cluster", "backup", "--to", to, "--address", self.all[-1].address)
        return to

    def end(self) -> None:
        for node in self.all:
            if node.running:
                node.kill9()


@pytest_asyncio.fixture
async def nodes(tmp_path: pathlib.Path) -> AsyncIterator[Nodes]:
    own = Nodes(tmp_path)
    yield own
    own.end()


async def test_restores(nodes: Nodes) -> None:
    """One backup is restored twice. Then a backup of that cluster is."""
    first, second = Story("first", ANSWERS + READERS), Story("second", ANSWERS)
    node = nodes.new()
    await first.before_the_backup(node)
    backup = nodes.backup()
    await first.after_the_backup(node)
    for _ in range(2):
        node = nodes.new(backup)
        await first.check(node)
    await second.before_the_backup(node)
    backup = nodes.backup()
    await second.after_the_backup(node)
    await second.check(nodes.new(backup))


async def test_a_void_token_says_what_to_do(nodes: Nodes) -> None:
    """An attempt begins after the backup. A client that waits for the result waits on."""
    node = nodes.new()
    subject = Subject(await Client.connect(node.address), "", "account")
    await t.idle_workflow(subject)
    backup = nodes.backup()
    token = await t.polled_activity(subject)
    wait = {
        "execution": subject.execution,
        "wait_new_event": True,
        "history_event_filter_type": "HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT",
    }
    waited = await subject.call("GetWorkflowExecutionHistory", seconds=2, **wait)
    assert waited.next_page_token
    subject.client = await Client.connect(nodes.new(backup).address)
    with pytest.raises(RPCError, match="restored from a backup.* respond with its new token"):
        await subject.call("RespondActivityTaskCompleted", task_token=token)
    await subject.call("TerminateWorkflowExecution", workflow_execution=subject.execution)
    wait["next_page_token"] = waited.next_page_token
    [closed] = (await subject.call("GetWorkflowExecutionHistory", **wait)).history.events
    assert closed.HasField("workflow_execution_terminated_event_attributes")


async def test_recover(tmp_path: pathlib.Path) -> None:
    """The only node that is left was away when the others handed tokens out."""
    story, cluster = Story("story", ANSWERS + READERS), make(tmp_path)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        one, two, left = cluster.nodes
        await story.before_the_backup(one)
        # Every replica has all changes after that.
        everspan("cluster", "verify", "--address", one.address)
        left.stop()
        await story.after_the_backup(one)
        for node in (one, two):
            node.kill9()
            shutil.rmtree(node.data)
        everspan("recover", "--config", left.config, "--left", "3", "--accept-loss")
        left.start()
        await story.check(left)


async def test_tokens_of_a_release(nodes: Nodes) -> None:
    """They are told apart as well, in a backup that the release wrote."""
    story = Story("story", ANSWERS)
    node = nodes.new(release=str(last_release()))
    await story.before_the_backup(node)
    backup = nodes.backup()
    await story.after_the_backup(node)
    await story.check(nodes.new(backup))


async def test_the_last_release_takes_tokens_of_this_build(tmp_path: pathlib.Path) -> None:
    """Both builds hand out tokens side by side. Then the release is left alone with them."""
    story, cluster = Story("story", ANSWERS + READERS), make(tmp_path)
    old, *new = cluster.nodes
    old.release = last_release()

    async def is_taken(n: int, case: Case, early: Subject, _: Subject) -> None:
        assert not case.lasts or await case.hand_back(early, story.kept[n]), str(case)

    with contextlib.ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        await story.before_the_backup(new[0])
        for node in new:
            node.stop()
            node.release = old.release
            node.start()
        await story.each(old, is_taken)
