"""The rates of limits hold while leaders are killed, and while shards split, merge and sleep."""

from __future__ import annotations

import asyncio
import pathlib

import pytest
from rated import CALLS, WORKFLOWS, Rated, assert_within_rate, begin_time
from temporalio.client import Client

from cluster_commands import works
from nodes import cluster as make
from permit_holders import begins, has_begun
from support.polling import eventually

pytestmark = pytest.mark.everspan

KEYS = [f"key-{n}" for n in range(12)]


async def test_rates_hold_through_a_failover_a_split_and_a_merge(tmp_path: pathlib.Path) -> None:
    with make(tmp_path) as cluster:
        victim = cluster.leader_of_most()
        survivor = cluster.others(victim)[0]
        app = Rated(survivor, await Client.connect(survivor.address))
        await app.limit("1/1h", *WORKFLOWS)
        await app.limit("2/400ms", *CALLS)

        async def calls_continue() -> None:
            count = len(app.attempts)
            await eventually(lambda: len(app.attempts) > count + 2, "more attempts start")

        async with app.worker():
            for key in KEYS:
                await begins(await app.start(f"first-{key}", key))
            queued = [await app.start(f"second-{key}", key) for key in KEYS]
            for n in range(6):
                await app.start_call(f"call-{n}", failures=1_000_000)
            await calls_continue()
            victim.kill9()
            await calls_continue()
            await asyncio.to_thread(cluster.start)
            for command in ("split", "merge"):
                await asyncio.to_thread(works, survivor.address, command)
                await calls_continue()
            assert not any([await has_begun(handle) for handle in queued])
            await app.limit("1/10ms", *WORKFLOWS)
            for handle in queued:
                await begins(handle)
        assert_within_rate(app.attempts, 2, 0.4)


@pytest.mark.long
async def test_new_and_sleeping_leaders_fire_the_timers(tmp_path: pathlib.Path) -> None:
    """No message reaches the gates between the failover and the end of the period."""
    with make(tmp_path) as cluster:
        victim = cluster.leader_of_most()
        survivor = cluster.others(victim)[0]
        app = Rated(survivor, await Client.connect(survivor.address))
        await app.limit("1/15s", *WORKFLOWS)
        async with app.worker():
            firsts = [await begin_time(await app.start(f"first-{key}", key)) for key in KEYS]
            queued = [await app.start(f"second-{key}", key) for key in KEYS]
            await asyncio.to_thread(works, survivor.address, "split")
            victim.kill9()
            # Reading histories would keep the shards awake.
            await asyncio.sleep(15)
            for first, handle in zip(firsts, queued, strict=True):
                assert_within_rate([first, await begin_time(handle)], 1, 15)
