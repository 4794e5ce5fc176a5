"""A small standby fills its shards from a large primary within its own budget of memory."""

from __future__ import annotations

import os

import pytest
from temporalio.client import Client

from sites import Sites, await_listed

pytestmark = [pytest.mark.everspan, pytest.mark.long]

BUDGET = 256 << 20


@pytest.mark.alone
async def test_a_standby_fills_with_large_payloads(sites: Sites) -> None:
    east, ids = sites.site("east", 16), {str(n) for n in range(250)}
    east.start()
    client = await Client.connect(east.address)
    for id_ in ids:
        await client.start_workflow("T", os.urandom(1_000_000), id=id_, task_queue="nobody")
    # So that the rows are in bases.
    east.kill()
    east.members[0].environment["EVERSPAN_BACKUP_TO"] = str(sites.store)
    east.start()
    west = sites.site(
        "west", 16, EVERSPAN_STANDBY_OF=str(sites.store), EVERSPAN_NODE_MEMORY_BYTES=str(BUDGET)
    )
    west.start()
    await await_listed(west, ids)
    assert west.members[0].peak_bytes() < BUDGET
