"""An activity, a history check and a command runner for tests of storage formats."""

from __future__ import annotations

import subprocess

from temporalio import activity
from temporalio.client import Client

from support import harness


@activity.defn
async def shout(words: str) -> str:
    return words.upper()


async def checked_history(address: str, workflow_id: str) -> list[bytes]:
    """The events, if small pages give the same and the reported size counts plain bytes."""
    handle = (await Client.connect(address)).get_workflow_handle(workflow_id)
    events = list((await handle.fetch_history()).events)
    assert [event async for event in handle.fetch_history_events(page_size=2)] == events
    size = sum(event.ByteSize() for event in events)
    reported = (await handle.describe()).raw_info.history_size_bytes
    assert size <= reported <= size + 4 * len(events)
    return [event.SerializeToString(deterministic=True) for event in events]


def command(server: harness.Process, *arguments: str) -> None:
    binary = str(server.release or harness.binary())
    line = [binary, "cluster", "--address", server.address, *arguments]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
