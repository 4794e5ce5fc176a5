"""Workers outlive a restore, a promotion or a recovery, with lost events in their caches."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import timedelta
from typing import Any

import account_worker
import pytest
from continuous import await_shipped
from temporalio.api.workflowservice.v1 import ResetStickyTaskQueueRequest
from temporalio.client import Client, WorkflowHandle
from temporalio.worker import Worker

import tokens
from nodes import PATIENCE, Node
from sites import Site, Sites
from support import harness
from support.builds import build_hello, call
from support.polling import eventually
from support.timing import long_case

pytestmark = pytest.mark.everspan

QUEUE = "accounts"
# Each is named after what a stale worker gets of it first. The second worker lacks the last.
ACCOUNTS = ("signal", "update", "query", "closed", "uncached")
# The tag of a poll's `worker_instance_key`, and one that no field has.
INSTANCE_KEY, UNKNOWN_FIELD = re.compile(rb"\x42(?=\x24[-0-9a-f]{36})"), b"\x7a"


def program(sdk: str) -> list[str]:
    """Builds the worker of an SDK, and returns its command."""
    if sdk != "python":
        return build_hello(sdk, "accounts")
    return [sys.executable, account_worker.__file__]


class RoutedWorker:
    """A worker's process behind a proxy. Its connections wait while it has no site."""

    def __init__(self, command: list[str]) -> None:
        self.command, self.address = command, ""
        self.hides_key, self.hidden_keys = False, 0
        self.has_site = asyncio.Event()
        self.connections: list[asyncio.StreamWriter] = []
        self.cleanup = contextlib.ExitStack()

    async def connect(self, site: Site) -> None:
        is_started, self.address = bool(self.address), site.address
        self.has_site.set()
        if not is_started:
            port = harness.free_port()
            self.cleanup.callback((await asyncio.start_server(self.serve, "127.0.0.1", port)).close)
            environment = os.environ | {"EVERSPAN_ADDRESS": f"127.0.0.1:{port}"}
            process = self.cleanup.enter_context(subprocess.Popen(self.command, env=environment))
            self.cleanup.callback(process.kill)

    def disconnect(self) -> None:
        self.has_site.clear()
        while self.connections:
            self.connections.pop().close()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError), contextlib.closing(target):
                while data := await source.read(65536):
                    if self.hides_key and source is reader:
                        data, count = INSTANCE_KEY.subn(UNKNOWN_FIELD, data)
                        self.hidden_keys += count
                    target.write(data)

        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            await self.has_site.wait()
            from_site, to_site = await asyncio.open_connection(*self.address.split(":"))
            self.connections += [writer, to_site]
            await asyncio.gather(copy(reader, to_site), copy(from_site, writer))


async def deposit(account: WorkflowHandle, amount: int) -> None:
    async def is_settled() -> bool:
        return not (await account.describe()).raw_description.HasField("pending_workflow_task")

    await account.signal("deposit", amount)
    await eventually(is_settled)


def evictions(site: Site) -> int:
    running = [member for member in site.members if member.running]
    text = "".join(m.metrics(timeout=PATIENCE) for m in running)
    return sum(map(int, re.findall(r"^everspan_eviction_tasks_total (\d+)$", text, re.M)))


class Bank:
    """Two workers with the same identity. Only one at a time reaches a site."""

    def __init__(self, command: list[str]) -> None:
        self.first, self.second = RoutedWorker(command), RoutedWorker(command)

    async def each(
        self, site: Site, worker: RoutedWorker, step: Callable[[WorkflowHandle], Awaitable[Any]]
    ) -> None:
        """Has one worker do a step of all accounts. The second gets it from the normal queue."""
        (self.second if worker is self.first else self.first).disconnect()
        await worker.connect(site)
        client = await Client.connect(site.address)
        accounts = [client.get_workflow_handle(name) for name in ACCOUNTS]
        for account in accounts:
            if worker is self.second and not (await account.describe()).close_time:
                execution = {"workflow_id": account.id}
                reset = ResetStickyTaskQueueRequest(namespace="default", execution=execution)
                await client.workflow_service.reset_sticky_task_queue(reset)
        await asyncio.wait_for(asyncio.gather(*map(step, accounts)), PATIENCE)

    async def open(self, site: Site) -> None:
        client = await Client.connect(site.address)
        for name in ACCOUNTS:
            await client.start_workflow("Account", id=name, task_queue=QUEUE)
        await self.each(site, self.first, lambda account: deposit(account, 5))

    async def lose(self, site: Site) -> None:
        """Both workers cache more deposits, and the site dies."""

        async def cache(account: WorkflowHandle, deposits: list[int]) -> None:
            if account.id != "uncached" or self.first.has_site.is_set():
                await deposit(account, deposits[-1])
                assert await account.query("deposits") == deposits

        await self.each(site, self.first, lambda account: cache(account, [5, 1]))
        await self.each(site, self.second, lambda account: cache(account, [5, 1, 2]))
        self.second.disconnect()
        site.kill()

    async def check(self, site: Site, amount: int = 20) -> None:
        """The second worker returns once the histories are longer than those in its cache."""
        expected = {name: [5] for name in ACCOUNTS}

        async def step(account: WorkflowHandle) -> None:
            deposits = expected[account.id]
            if account.id == "update":
                deposits.append(amount)
                assert await account.execute_update("pay", amount) == deposits
            elif account.id == "signal":
                deposits.append(amount)
                await deposit(account, amount)
            # Even without a restore, the Rust core loses simultaneous queries of a closed run.
            count = 1 if 0 in deposits else 5
            answers = await asyncio.gather(*(account.query("deposits") for _ in range(count)))
            assert answers == [deposits] * count, account.id
            for more in (300, 400, 0 if account.id == "closed" else 500):
                if 0 not in deposits:
                    deposits.append(more)
                    await deposit(account, more)
            assert await account.query("deposits") == deposits
            assert account.id != "closed" or await account.result() == deposits
            assert "WORKFLOW_TASK_FAILED" not in (await account.fetch_history()).to_json()

        await self.each(site, self.first, step)
        await self.each(site, self.second, step)
        sent = evictions(site)
        client = await Client.connect(site.address)
        later = await client.start_workflow("Account", id="later", task_queue=QUEUE)
        assert await later.execute_update("pay", 7) == [7]
        assert evictions(site) == sent, "a later run needs no eviction"
        self.second.disconnect()


@pytest.fixture
async def bank(request: pytest.FixtureRequest) -> AsyncIterator[Bank]:
    made = Bank(program(getattr(request, "param", "python")))
    with made.first.cleanup, made.second.cleanup:
        yield made


async def started(sites: Sites, name: str, count: int = 0, **settings: str) -> Site:
    site = sites.site(name, 2, count, **settings)
    await asyncio.to_thread(site.start)
    return site


async def run(site: Site, *arguments: object) -> None:
    done = await asyncio.to_thread(site.command, "cluster", *map(str, arguments))
    assert done.returncode == 0, done.stderr


async def restored(sites: Sites, name: str, count: int = 0) -> Site:
    site = await started(sites, name, count)
    await run(site, "restore", "--from", sites.directory / "backup")
    await run(site, "thaw")
    return site


# The SDKs of TypeScript and Python share the core that caches runs.
@pytest.mark.parametrize("bank", ["python", "go", "java", long_case("typescript")], indirect=True)
async def test_a_restore(sites: Sites, bank: Bank) -> None:
    old = await started(sites, "old")
    await bank.open(old)
    await run(old, "backup", "--to", sites.directory / "backup")
    await bank.lose(old)
    await bank.check(await restored(sites, "new"))


async def test_workers_without_instance_keys(sites: Sites, bank: Bank) -> None:
    """Their polls are those of older SDKs on the Rust core."""
    bank.first.hides_key = bank.second.hides_key = True
    await test_a_restore(sites, bank)
    assert bank.first.hidden_keys and bank.second.hidden_keys


async def lose_primary(sites: Sites, bank: Bank) -> None:
    """Leaves a copy of the store that lacks the last deposits."""
    old = await started(sites, "old", EVERSPAN_BACKUP_TO=str(sites.store))
    await bank.open(old)
    [node] = old.members
    await await_shipped(node)
    node.send(signal.SIGSTOP)
    os.waitpid(node.pid, os.WUNTRACED)
    shutil.copytree(sites.store, sites.directory / "backup")
    node.send(signal.SIGCONT)
    await bank.lose(old)


async def test_a_moment_is_restored_twice(sites: Sites, bank: Bank) -> None:
    """The second time, the runs move to new shards and the node restarts before workers come."""
    await lose_primary(sites, bank)
    await bank.check(await restored(sites, "first"))
    second = await restored(sites, "second", count=1)
    await run(second, "split")
    await asyncio.to_thread(second.members[0].restart)
    await bank.check(second, amount=21)


@pytest.mark.parametrize("flags", [[], ["--without-fencing"]], ids=["fenced", "unfenced"])
async def test_a_promotion(sites: Sites, bank: Bank, flags: list[str]) -> None:
    await lose_primary(sites, bank)
    standby = await started(sites, "new", EVERSPAN_STANDBY_OF=str(sites.directory / "backup"))
    await asyncio.to_thread(standby.await_following)
    await run(standby, "promote", "--accept-loss", *flags)
    await bank.check(standby)


async def test_a_switch_over_evicts_nothing(sites: Sites, bank: Bank) -> None:
    old = await started(sites, "old", EVERSPAN_BACKUP_TO=str(sites.store))
    new = await started(sites, "new", EVERSPAN_STANDBY_OF=str(sites.store))
    await bank.open(old)
    await asyncio.to_thread(new.await_following)
    await run(old, "switch-over")
    await asyncio.to_thread(new.await_role, "primary")
    bank.first.disconnect()
    await bank.each(new, bank.first, lambda account: deposit(account, 20))
    assert evictions(old) == evictions(new) == 0


async def test_a_recovery(sites: Sites, bank: Bank) -> None:
    site = await started(sites, "site", count=3)
    left = site.members[2]
    assert isinstance(left, Node)
    await bank.open(site)
    # Every replica has all changes after that.
    await run(site, "verify")
    await asyncio.to_thread(left.stop)
    await bank.lose(site)
    recover = ["recover", "--config", str(left.config), "--left", "3", "--accept-loss"]
    call([str(harness.binary()), *recover], sites.directory, int(PATIENCE), **left.environment)
    await asyncio.to_thread(left.start)
    await bank.check(site)
    await asyncio.to_thread(left.restart)
    await bank.each(site, bank.second, lambda account: account.query("deposits"))
    assert evictions(site) == 0, "a restart is no further recovery"


async def with_restored_run(sites: Sites) -> Site:
    old = await started(sites, "old")
    client = await Client.connect(old.address)
    await client.start_workflow("Account", id=QUEUE, task_queue=QUEUE)
    await run(old, "backup", "--to", sites.directory / "backup")
    return await restored(sites, "new")


async def test_a_connection_for_each_poll_gets_the_task_at_last(sites: Sites) -> None:
    site = await with_restored_run(sites)
    for _ in range(100):
        worker = tokens.Subject(await Client.connect(site.address), "", QUEUE)
        task = await worker.call("PollWorkflowTaskQueue", task_queue=worker.queue)
        if task.started_event_id != tokens.EVICTION_EVENT_ID:
            break
        await worker.call("RespondWorkflowTaskFailed", task_token=task.task_token)
    assert (task.started_event_id, evictions(site)) == (3, 65)

    # The bound spares no worker that has an identity or an instance key of its own.
    for own in {"identity": "2@host"}, {"worker_instance_key": "a"}, {"worker_instance_key": "b"}:
        await worker.call("RespondWorkflowTaskFailed", task_token=task.task_token)
        task = await worker.call("PollWorkflowTaskQueue", task_queue=worker.queue, **own)
        assert task.started_event_id == tokens.EVICTION_EVENT_ID, own


async def test_a_silent_worker_does_not_keep_a_run(sites: Sites) -> None:
    client = await Client.connect((await with_restored_run(sites)).address)
    silent = tokens.Subject(client, "", QUEUE)
    task = await silent.call("PollWorkflowTaskQueue", task_queue=silent.queue)
    assert task.started_event_id == tokens.EVICTION_EVENT_ID
    async with Worker(client, task_queue=QUEUE, workflows=[account_worker.Account]):
        account, wait = client.get_workflow_handle(QUEUE), timedelta(seconds=PATIENCE)
        assert await account.query("deposits", rpc_timeout=wait) == []
