"""Clients, workers and history checks for both servers of a migration."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import AsyncIterator

from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import (
    Client,
    WorkflowHandle,
)
from temporalio.common import SearchAttributeKey
from temporalio.service import RPCError

from helpers import events, working
from movable import ACTIVITIES, QUEUE, WORKFLOWS
from pair import Pair
from support.polling import eventually

WORD = SearchAttributeKey.for_keyword("EverspanKeyword")


@asynccontextmanager
async def workers(client: Client) -> AsyncIterator[None]:
    """A worker for all workflows, which ends at once."""
    async with working(client, QUEUE, WORKFLOWS, ACTIVITIES):
        yield


async def clients(pair: Pair) -> tuple[Client, Client]:
    """The clients of the old server and of the new one."""
    return await Client.connect(pair.old.address), await Client.connect(pair.new.address)


def only(name: str) -> tuple[str, str]:
    """The flags that select the workflows of a test."""
    return "--query", f"WorkflowId STARTS_WITH '{name}'"


async def same(handle: WorkflowHandle, before: list[HistoryEvent]) -> None:
    """Checks that a history begins with these events, each as it was."""
    after = await events(handle)
    for old, new in zip(before, after, strict=False):
        assert old == new
    assert len(after) >= len(before)


async def settled(handle: WorkflowHandle) -> list[HistoryEvent]:
    """The events of a run that are permanently in its history."""
    found = await events(handle)
    return [event for event in found if event.task_id > 0]


async def connect(address: str, namespace: str) -> Client:
    """A client, once the server knows the namespace."""

    async def known() -> Client | None:
        client = await Client.connect(address, namespace=namespace)
        try:
            [_ async for _ in client.list_workflows("WorkflowId = 'x'")]
        except RPCError:
            return None
        return client

    return await eventually(known, f"namespace {namespace}")
