"""An operator who runs the manual's commands on any site, twice, or killed halfway.

No command has a flag that accepts a loss.
"""

from __future__ import annotations

import json
import random
import shutil
import subprocess
import time
from collections.abc import Callable
from datetime import datetime

from archives import settings
from sites import Site, Sites, await_heartbeats, is_primary
from support import harness
from support.polling import until

CLOSED = "ExecutionStatus != 'Running'"
COMMANDS = [
    *[("cluster", "promote")] * 3,
    *[("cluster", "switch-over")] * 3,
    ("cluster", "thaw"),
    ("backup", "take-over"),
    ("archive", "take-over"),
    ("archive", "retention", "1d", "--yes"),
    ("workflow", "delete", "--query", CLOSED, "--yes"),
]


def seconds(text: str) -> float:
    """A time in RFC 3339, to the millisecond before."""
    whole, _, part = text.removesuffix("Z").partition(".")
    return datetime.fromisoformat(f"{whole}.{part[:3]:0<3}+00:00").timestamp()


class Operator:
    """Two sites and a stray machine, all with production's stores in their settings."""

    def __init__(self, sites: Sites, seed: int) -> None:
        self.random, self.store = random.Random(seed), sites.store
        self.log: list[str] = []
        # The spans of time whose calls a promotion has said that it lost.
        self.losses: list[tuple[float, float]] = []
        # The moment that each site has from a restore.
        self._restored: dict[str, float] = {}
        self.sites: dict[str, Site] = {}
        self._mounts = {
            name: sites.directory / f"{name}-mount" for name in ("east", "west", "stray")
        }
        for name, mount in self._mounts.items():
            mount.symlink_to(self.store)
            self.sites[name] = sites.site(
                name, 2, **settings(sites.directory / "archive", interval_ms=500)
            )
        for name, is_standby in (("east", False), ("west", True), ("stray", False)):
            self._reinstall(name, is_standby)
        self.sites["east"].start()
        self.sites["west"].start()
        self.owner = "east"

    def _reinstall(self, name: str, is_standby: bool) -> Site:
        site = self.sites[name]
        site.kill()
        [node] = site.members
        shutil.rmtree(str(node.data_dir), ignore_errors=True)
        self._restored.pop(name, None)
        node.environment["EVERSPAN_BACKUP_TO"] = str(self._mounts[name])
        node.environment["EVERSPAN_STANDBY_OF"] = str(self._mounts[name]) if is_standby else ""
        return site

    def running(self) -> dict[str, Site]:
        return {name: site for name, site in self.sites.items() if site.members[0].running}

    def _spare(self) -> str:
        """A site whose data nobody needs: no standby, if there is a choice."""
        roles = {name: site.status().get("role") for name, site in self.running().items()}
        others = [name for name in self.sites if name != self.owner]
        return self.random.choice([x for x in others if roles.get(x) != "standby"] or others)

    def run(self, name: str, *words: str, limit: float = 120) -> None:
        """Runs a command, kills it at the limit, and records what it says is lost."""
        command = [harness.binary(), *words, "--address", self.sites[name].address]
        command += ["--json"] if words[0] == "cluster" else []
        self.log.append(f"{time.time():.1f} {name}: {' '.join(words)}")
        try:
            done = subprocess.run(command, input="", capture_output=True, text=True, timeout=limit)
        except subprocess.TimeoutExpired:
            assert limit < 120, self.log
            self.log.append("    killed")
            return
        self.log.append(f"    {done.returncode} {done.stderr.strip()[-200:]}")
        assert done.returncode in (0, 1), self.log
        reply = json.loads(done.stdout) if done.returncode == 0 and words[0] == "cluster" else {}
        if words[1] == "restore" and reply:
            self._restored[name] = seconds(reply["taken_at"])
        elif words[1] == "promote" and reply.get("moment"):
            self.losses.append((seconds(reply["moment"]), time.time()))
        elif reply.get("took_backup") or (words[0] == "backup" and done.returncode == 0):
            self.losses.append((self._restored[name], time.time()))

    def type_a_command(self) -> None:
        name, words = self.random.choice(list(self.running())), self.random.choice(COMMANDS)
        manner = self.random.choice(["once", "twice", "interrupted", "crashed"])
        if manner in ("once", "twice"):
            # A deletion on the wrong site would wait half a minute for a primary.
            limit = 3 if words[0] == "workflow" and name != self.owner else 120
            for _ in range(1 + (manner == "twice")):
                self.run(name, *words, limit=limit)
            return
        self.run(name, *words, limit=self.random.uniform(0.05, 0.6))
        if manner == "crashed":
            self.log.append(f"{name} crashes")
            self.sites[name].members[0].restart()

    def switch_over(self) -> None:
        """On the right site. The records of wiped standbys may still be in the store."""
        if not self._standbys():
            self.start_a_standby()
        standby = self.sites[self._standbys()[0]]
        own = standby.status()["standbys"][0]["cluster_id"]
        self.sites[self.owner].await_status(lambda status: own in str(status["standbys"]))
        self.run(self.owner, "cluster", "switch-over", "--to", own)

    def _standbys(self) -> list[str]:
        return [
            name for name, site in self.running().items() if site.status()["state"] == "following"
        ]

    def clean_up(self) -> None:
        self.run(self.owner, *COMMANDS[-1])

    def start_a_copy(self) -> None:
        name = self._spare()
        self.log.append(f"{name} gets a snapshot of {self.owner}")
        self._reinstall(name, is_standby=False).copy_disk_of(self.sites[self.owner])
        self.sites[name].start()
        self.sites[name].await_status(lambda status: "is a copy" in status["detail"])

    def start_empty(self) -> str:
        name = self._spare()
        self.log.append(f"{name} starts with empty disks")
        self._reinstall(name, is_standby=False).start()
        return name

    def try_a_restore(self) -> None:
        self.run(self.start_empty(), "cluster", "restore", "--from", str(self.store))

    def start_a_standby(self) -> None:
        name = self._spare()
        self.log.append(f"{name} becomes a standby")
        self._reinstall(name, is_standby=True).start()
        self.sites[name].await_following()

    def lose_the_site(self) -> None:
        """The operator promotes all others. The site then returns before its mount."""
        # The primary learns of a new standby within this time.
        await_heartbeats(self.store / "heartbeats", 3)
        lost, mount = self.sites[self.owner], self._mounts[self.owner]
        has_standby = bool(lost.status()["standbys"])
        self.log.append(f"{time.time():.1f} {self.owner} is lost")
        lost.kill()
        for name in self.random.sample(list(self.running()), len(self.running())):
            self.run(name, "cluster", "promote", "--old-primary-stopped")
        if has_standby:
            mount.unlink()
            mount.mkdir()
            lost.start()
            assert not lost.takes_changes(), self.log
            mount.rmdir()
            mount.symlink_to(self.store)
        lost.start()

    def settle(self) -> None:
        """Waits until exactly one site takes changes, and has a working backup."""

        def has_one() -> bool:
            taking = [name for name, site in self.running().items() if site.takes_changes()]
            inviting = [
                name for name, site in self.running().items() if is_primary(site.members[0])
            ]
            if len(taking) != 1 or taking != inviting:
                return False
            [self.owner] = taking
            return self.sites[self.owner].status().get("state") == "working"

        def describe() -> str:
            states = [f"{name}: {site.status()}" for name, site in self.running().items()]
            return "\n".join(self.log + states)

        until(has_one, describe)

    def steps(self, rounds: int) -> list[Callable[[], object]]:
        """Each round has every kind of step, in another order."""
        kinds = [self.switch_over, self.clean_up, self.lose_the_site, *[self.type_a_command] * 6]
        kinds += [self.start_a_copy, self.start_empty, self.try_a_restore, self.start_a_standby]
        return [step for _ in range(rounds) for step in self.random.sample(kinds, len(kinds))]
