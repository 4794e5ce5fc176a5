"""Three nodes under load are killed for good, and their standby is promoted.

The promoted standby is the primary of the next round. EVERSPAN_SITE_LOSSES=50,20 runs so many
rounds with a sound store and with a faulty one, at the default `backup.interval_ms`. Without it,
each has one round with a short interval. `pytest -s` shows the figures. The faulty store needs
`--long`.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import json
import math
import os
import pathlib
import random
import shutil
import signal
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import datetime

import pytest
from site_load import Call, Load, attributes, child_of, spawn_worker, worker
from temporalio.client import Client

from nodes import PATIENCE
from sites import Site, Sites
from support import stores
from support.polling import eventually

pytestmark = pytest.mark.everspan

SEED = int(os.environ.get("EVERSPAN_SEED", str(random.randrange(1 << 32))))
LONG = os.environ.get("EVERSPAN_SITE_LOSSES")
SOUND_ROUNDS, FAULTY_ROUNDS = map(int, (LONG or "1,1").split(","))
# Pairs of sites that run beside each other.
LANES = int(os.environ.get("EVERSPAN_SITE_LANES", "7"))
INTERVAL = 5.0 if LONG else 0.5
LOSS_MAX, PROMOTION_MAX = 15.0, 30.0


@dataclass
class Weather:
    """Faults of a store at random, and the times without them."""

    proxy: stores.StoreProxy
    draw: random.Random
    # The end of the last time in which the store worked for LOSS_MAX. None before a fault.
    sound_until: float | None = None
    healed: float = -math.inf

    def _break(self) -> None:
        proxy, now = self.proxy, time.time()
        if now - self.healed >= LOSS_MAX:
            self.sound_until = now
        self.healed = math.inf
        fault = self.draw.choice([proxy.fail, proxy.hang, proxy.lose_requests, proxy.lose_replies])
        fault(only=self.draw.choice(["", "", "PUT", "GET", "PUT .*/manifests/", "/segments/"]))

    async def storm(self, faults: int) -> None:
        """So many faults, with short pauses, and more until a request has met one."""
        before, deadline = self.proxy.faults, time.monotonic() + PATIENCE
        while faults > 0 or self.proxy.faults == before:
            assert time.monotonic() < deadline, "nothing calls the store"
            faults -= 1
            await asyncio.sleep(self.draw.uniform(0, 0.6) * INTERVAL)
            self._break()
            await asyncio.sleep(self.draw.uniform(0.2, 1.4) * INTERVAL)
            self.proxy.heal()
            self.healed = time.time()

    def last_sound(self, now: float) -> float:
        """The latest time before which the store had worked for LOSS_MAX.

        No backup can ship while its store is out. So the promise counts from that time, which also
        gives the backup LOSS_MAX to catch up after a fault.
        """
        return now if now - self.healed >= LOSS_MAX else self.sound_until or now


@dataclass
class Round:
    """What a round has shown."""

    load: Load
    killed: float
    # The moment that `promote` named.
    moment: float
    # The time of the kill, or the last before it at which the store was sound.
    sound: float
    # Seconds from the first command to the first served change.
    promotion: float
    commands: int

    @property
    def loss(self) -> float:
        """The age of the oldest lost acknowledgement at the kill."""
        return self.killed - min(self.load.lost(), default=self.killed)

    def faults(self) -> list[str]:
        return list(self.load.faults(self.moment, self.sound - LOSS_MAX))


@dataclass
class Lane:
    """A chain of sites with one store."""

    name: str
    sites: Sites
    url: str
    keys: dict[str, str] = field(default_factory=dict)
    proxy: stores.StoreProxy | None = None

    async def start_site(self, number: int, shards: int, role: str) -> Site:
        settings = {role: self.url, "EVERSPAN_BACKUP_INTERVAL_MS": str(int(INTERVAL * 1000))}
        site = self.sites.site(f"site-{number}", shards, count=3, **settings, **self.keys)
        for member in site.members if LONG else []:
            member.environment.pop("EVERSPAN_BACKUP_INTERVAL_MS", None)
        await asyncio.to_thread(site.start)
        return site

    async def run(self, count: int) -> list[Round]:
        rounds: list[Round] = []
        primary = await self.start_site(0, 4, "EVERSPAN_BACKUP_TO")
        for number in range(1, count + 1):
            name = f"{self.name}-round-{number}"
            try:
                primary, done = await self.lose(primary, number, name)
                rounds.append(done)
                print(f"{name}: lost {done.loss:.1f} s, served after {done.promotion:.1f} s")
                assert not (faults := done.faults()), "\n".join(faults)
                # Earlier rounds' workflows have survived this loss too, and nothing else exists.
                client = await Client.connect(primary.address)
                workflows = sum(len(each.load.histories) for each in rounds)
                for query in ("", "ExecutionStatus = 'Completed'"):
                    assert (await client.count_workflows(query)).count == workflows
            except Exception as error:
                error.add_note(f"{name} of EVERSPAN_SEED={SEED}; logs in {self.sites.directory}")
                raise
        return rounds

    async def lose(self, primary: Site, number: int, name: str) -> tuple[Site, Round]:
        """Runs a round. Returns the new primary too."""
        draw, load = random.Random(f"{SEED} {name}"), Load(name)
        weather = self.proxy and Weather(self.proxy, random.Random(draw.random()))
        clients = [await Client.connect(member.address) for member in primary.members]
        await load.open_inboxes(clients[0])
        old_worker = spawn_worker(draw.choice(primary.members).address)
        loading = asyncio.create_task(load.run(clients, random.Random(draw.random())))
        storm = None
        try:
            standby = await self.start_site(number, draw.choice([2, 4, 6]), "EVERSPAN_STANDBY_OF")
            await await_first_workflow(standby, load)
            if weather and draw.random() < 0.5:
                # The kill and the promotion meet a faulty store.
                await weather.storm(2)
                storm = asyncio.create_task(weather.storm(3))
                await asyncio.sleep(draw.uniform(0, 2) * INTERVAL)
            else:
                if weather:
                    await weather.storm(3)
                await asyncio.sleep(draw.uniform(3, 4) * INTERVAL)
            assert not loading.done(), loading.exception()
            assert old_worker.poll() is None
            for member in primary.members:
                member.send(signal.SIGKILL)
            killed = time.time()
            sound = weather.last_sound(killed) if weather else killed
        finally:
            loading.cancel()
            old_worker.kill()
            old_worker.wait()

        client, began = await Client.connect(standby.address), time.time()
        moment, commands = await asyncio.to_thread(promote, standby, may_fail=bool(weather))
        await client.get_workflow_handle(load.inboxes[0]).signal("add", "first")
        served = time.time()
        if storm:
            await storm
        assert served - max(began, weather.healed if weather else began) < PROMOTION_MAX

        for member in primary.members:
            member.kill9()
            shutil.rmtree(str(member.data_dir))
        async with worker(client):
            await load.finish(client)
        return standby, Round(load, killed, moment, sound, served - began, commands)


async def await_first_workflow(standby: Site, load: Load) -> None:
    """Waits until the standby follows, and has the round's first result."""
    await asyncio.to_thread(standby.await_following)
    query = f"WorkflowId = '{load.prefix}-parent-0' AND ExecutionStatus = 'Completed'"
    client = await Client.connect(standby.address)

    async def count() -> int:
        return (await client.count_workflows(query)).count

    await eventually(count, standby.status, PATIENCE, every=0.2)


def promote(standby: Site, may_fail: bool) -> tuple[float, int]:
    """Promotes at once, as an operator who knows that the primary is gone. Returns the moment,
    and the number of commands that it took."""
    deadline, commands, moment = time.monotonic() + PATIENCE, 0, ""
    while True:
        if may_fail:
            # A command may fail and take effect all the same. The next one then names no moment.
            own = [x for x in standby.status().get("standbys", []) if x["is_this_cluster"]]
            moment = own[0]["moment"] if own else moment
        done = standby.command("cluster", "promote", "--accept-loss", "--json")
        commands += 1
        if done.returncode == 0:
            reply = json.loads(done.stdout)
            assert reply["epoch"] > 1, reply
            assert may_fail or not (reply["skipped_manifests"] or reply["problem"]), reply
            return datetime.fromisoformat(reply["moment"] or moment).timestamp(), commands
        assert may_fail, done.stderr
        assert time.monotonic() < deadline, done.stderr
        time.sleep(INTERVAL / 5)


async def run_lanes(title: str, count: int, make: Callable[[str], Lane]) -> list[Round]:
    """Runs `count` rounds, and prints their figures."""
    if not count:
        pytest.skip("no rounds")
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(4 * LANES))
    lanes = [make(f"lane-{number}") for number in range(min(count, LANES))]

    async def run(number: int, lane: Lane) -> list[Round]:
        # Lanes that begin together would also start their nodes together in each round.
        await asyncio.sleep(number * INTERVAL / 2)
        try:
            return await lane.run(len(range(number, count, len(lanes))))
        finally:
            lane.sites.end()

    ends = await asyncio.gather(
        *map(run, range(len(lanes)), lanes, strict=True), return_exceptions=True
    )
    rounds = [each for end in ends if isinstance(end, list) for each in end]
    if rounds:
        print(summary(title, rounds))
    if errors := [end for end in ends if isinstance(end, BaseException)]:
        raise BaseExceptionGroup(f"{len(errors)} of {len(lanes)} lanes failed", errors)
    return rounds


def summary(title: str, rounds: list[Round]) -> str:
    def line(what: str, seconds: list[float]) -> str:
        if not seconds:
            return f"  {what}: no such round"
        median = statistics.median(seconds)
        return f"  {what}: worst {max(seconds):.1f} s, median {median:.1f} s of {len(seconds)}"

    calls = [(call, each) for each in rounds for call in each.load.calls if call.acknowledged]
    due = sum(call.acknowledged < each.sound - LOSS_MAX for call, each in calls)
    lines = [
        f"\n{title}: {len(rounds)} lost sites, a cut each {INTERVAL} s, EVERSPAN_SEED={SEED}",
        f"  {len(calls)} acknowledged calls, {due} of them under the {LOSS_MAX:.0f} s promise, "
        f"{sum(len(each.load.lost()) for each in rounds)} lost; "
        f"{sum(len(each.load.histories) for each in rounds)} workflows ended",
        line("loss with a sound store", [x.loss for x in rounds if x.sound == x.killed]),
        line("loss after a recent fault", [x.loss for x in rounds if x.sound != x.killed]),
        line("age of the moment at the kill", [x.killed - x.moment for x in rounds]),
        line("from the command to the first served call", [x.promotion for x in rounds]),
        f"  most commands for one promotion: {max(each.commands for each in rounds)}",
    ]
    return "\n".join(lines)


def check_planted_errors(real: Round) -> None:
    """Each check notices an error that is planted in a copy of a real round."""
    parent = f"{real.load.prefix}-parent-0"
    child = child_of(parent)

    def lose_call(load: Load, at: float) -> None:
        load.calls.append(Call("planted", at, at))

    def replace_word(load: Load, old: str, new: str) -> None:
        for inbox in load.inboxes:
            for event in attributes(load.histories[inbox], "workflow_execution_signaled"):
                if json.loads(event.input.payloads[0].data) == old:
                    event.input.payloads[0].data = json.dumps(new).encode()

    def change_parent(load: Load) -> None:
        (started,) = attributes(load.histories[child], "workflow_execution_started")
        started.parent_workflow_execution.run_id = "another"

    plants: dict[str, Callable[[Load], object]] = {
        "lost too much": lambda load: lose_call(load, real.killed - LOSS_MAX - 0.1),
        "lost before the moment": lambda load: lose_call(load, real.moment - 0.01),
        "survived an earlier lost call": lambda load: lose_call(load, load.calls[0].began - 0.01),
        "a gap": lambda load: load.histories[parent].pop(2),
        "a wrong result": lambda load: load.parents.update({parent: 7}),
        "an effect without its cause": lambda load: load.histories.pop(parent),
        "parent and child disagree": change_parent,
        "a completion without": lambda load: replace_word(load, f"activity of {child}", "other"),
        "arrived 0 times": lambda load: replace_word(load, f"signal of {child}", "other"),
        "applied twice": lambda load: replace_word(load, "end", "word 0"),
    }
    for fault, plant in plants.items():
        planted = copy.deepcopy(real)
        plant(planted.load)
        assert any(fault in found for found in planted.faults()), fault


def sites_in(directory: pathlib.Path) -> Sites:
    directory.mkdir()
    return Sites(directory)


async def test_a_lost_site(tmp_path: pathlib.Path) -> None:
    def lane(name: str) -> Lane:
        sites = sites_in(tmp_path / name)
        return Lane(name, sites, str(sites.store))

    rounds = await run_lanes("a directory", SOUND_ROUNDS, lane)
    check_planted_errors(rounds[0])


@pytest.mark.long
async def test_a_lost_site_with_a_faulty_store(tmp_path: pathlib.Path, seaweedfs_port: int) -> None:
    proxies: list[stores.StoreProxy] = []
    with contextlib.ExitStack() as stack:

        def lane(name: str) -> Lane:
            proxy = stack.enter_context(stores.StoreProxy(stores.Bucket(seaweedfs_port)))
            proxies.append(proxy)
            bucket = proxy.bucket
            return Lane(name, sites_in(tmp_path / name), bucket.url, bucket.environment, proxy)

        await run_lanes("SeaweedFS with faults", FAULTY_ROUNDS, lane)
    faults, requests = sum(p.faults for p in proxies), sum(len(p.requests) for p in proxies)
    print(f"  {faults} of {requests} requests to the store met a fault")
