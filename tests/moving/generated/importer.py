"""Runs the command, kills it or lets clients act at chosen calls."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from generated.acts import ClientAct, Command, Point
from generated.sites import Application, Violation
from pair import COMMAND_MAX
from relay import relay
from support.harness import binary


@dataclass(eq=False)
class Trigger:
    """Does `action` at a point of a command, before the command gets that answer."""

    point: Point
    action: Callable[[], Awaitable[None]]
    calls: int = 0

    def is_due(self, rpc: str) -> bool:
        """Counts an answer."""
        if self.calls or self.point.rpc in ("", rpc):
            self.calls += 1
        return self.calls > self.point.calls


@dataclass
class Ending:
    """How a command has ended, with its report on each namespace."""

    code: int
    reports: list[dict[str, Any]]

    def entries(self, field: str) -> list[Any]:
        """A list of the reports, for all namespaces."""
        return [entry for report in self.reports for entry in report[field]]


class Importer:
    """The command between two sites. `journal` gets each call of it, and what it printed."""

    def __init__(self, old: Application, new: Application, journal: list[str]) -> None:
        self.old = old
        self.new = new
        self.journal = journal
        self._addresses: list[str] = []
        self._triggers: list[Trigger] = []
        self._actions: list[asyncio.Future[None]] = []

    @asynccontextmanager
    async def relayed(self) -> AsyncIterator[None]:
        """Keeps relays to both servers, so that all commands of a run name the same addresses."""
        loop = asyncio.get_running_loop()

        def answered(rpc: str, _: bytes) -> None:
            if self._triggers:
                asyncio.run_coroutine_threadsafe(self._count(rpc), loop).result()

        relays = ExitStack()
        try:
            for site in self.old, self.new:
                self._addresses.append(relays.enter_context(relay(site.address, answered)))
            yield
        finally:
            # Their threads may wait for this loop.
            await asyncio.to_thread(relays.close)

    async def run(
        self, command: Command, do_stale: Callable[[ClientAct], Awaitable[None]]
    ) -> Ending | None:
        """Runs a command and its acts. Returns None if it was killed."""
        flags = ["--undo"] * command.is_undo + ["--twins", command.twins] * bool(command.twins)
        acts = [Trigger(point, partial(do_stale, stale.act)) for point, stale in command.meanwhile]
        return await self._run(flags, acts, command.kill)

    async def verify(self) -> Ending:
        """Runs `--verify`."""
        ending = await self._run(["--verify"], [], None)
        assert ending
        return ending

    async def _run(
        self, flags: list[str], acts: list[Trigger], kill: Point | None
    ) -> Ending | None:
        old, new = self._addresses
        namespaces = [f"--namespace={namespace}" for namespace in self.old.namespaces]
        process = await asyncio.create_subprocess_exec(
            *[binary(), "import", "--from", old, "--to", new, "--json", *namespaces, *flags],
            *["--async-activity", "hand_out_token"],
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        is_killed = False

        async def kill_it() -> None:
            nonlocal is_killed
            is_killed = True
            with suppress(ProcessLookupError):
                process.kill()

        self._triggers = [*acts, *([Trigger(kill, kill_it)] if kill else [])]
        try:
            printed, errors = await asyncio.wait_for(process.communicate(), COMMAND_MAX)
        except TimeoutError:
            raise Violation(f"import {flags} has not ended in {COMMAND_MAX} s") from None
        finally:
            waiting, self._triggers = self._triggers, []
            if process.returncode is None:
                process.kill()
                await process.wait()
        actions, self._actions = self._actions, []
        await asyncio.gather(*actions)
        for trigger in waiting:
            if trigger in acts:
                await trigger.action()
        reports = json.loads(printed) if printed and not is_killed else []
        told = [{field: value for field, value in one.items() if value} for one in reports]
        self.journal.append(f"import {flags}: exit {process.returncode} {told} {errors.decode()}")
        return None if is_killed else Ending(process.returncode, reports)

    async def _count(self, rpc: str) -> None:
        due = [trigger for trigger in self._triggers if trigger.is_due(rpc)]
        self._triggers = [trigger for trigger in self._triggers if trigger not in due]
        for trigger in due:
            self.journal.append(f"at {trigger.point}, which is an answer to {rpc}")
        actions = [asyncio.ensure_future(trigger.action()) for trigger in due]
        self._actions += actions
        # `_run` raises what has failed.
        await asyncio.gather(*actions, return_exceptions=True)
