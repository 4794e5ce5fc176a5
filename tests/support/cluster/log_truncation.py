"""Fills the Raft logs until a lagging node needs a snapshot."""

from __future__ import annotations

import asyncio
import os
import uuid

from temporalio.client import Client

from nodes import Node
from support.polling import eventually

# Little is kept for those that are away, and checkpoints let the log go soon.
LAG_BYTES_MAX = 1 << 20
FORGETFUL = {
    "EVERSPAN_CLUSTER_LAG_BYTES_MAX": str(LAG_BYTES_MAX),
    "EVERSPAN_CLUSTER_LAG_DISK_BYTES_MAX": "0",
    "EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "200",
}
# Does not compress, so it fills the log.
PAYLOAD = os.urandom(4_000)


def times(node: Node, message: str) -> int:
    """How often a node logged a message."""
    return node.messages().count(message)


async def fill(node: Node, count: int) -> list[str]:
    """Starts workflows that nobody runs; their IDs, once they are acknowledged."""
    client = await Client.connect(node.address)
    ids = [str(uuid.uuid4()) for _ in range(count)]
    for n in range(0, count, 50):
        started = [
            client.start_workflow("Kept", PAYLOAD, id=i, task_queue="nobody")
            for i in ids[n : n + 50]
        ]
        await asyncio.gather(*started)
    return ids


async def let_go(nodes: list[Node]) -> list[str]:
    """Waits until the logs hold no more for others than they are to.

    Their sizes are up to a second old. So it starts workflows until each is new; their IDs."""

    def sizes() -> list[float]:
        return [node.metric("everspan_log_memory_bytes") for node in nodes]

    before, ids = sizes(), []

    async def are_small() -> bool:
        ids.extend(await fill(nodes[0], 1))
        return all(old != new <= LAG_BYTES_MAX for old, new in zip(before, sizes(), strict=True))

    await eventually(are_small, "logs that let entries go", 60, every=0.2)
    return ids
