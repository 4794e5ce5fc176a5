"""A power cut loses what had not reached the disk. A `kill -9` does not show that, since the kernel
keeps what a process wrote. Here the disk is an image, copied while the node is frozen.
"""

from __future__ import annotations

import os
import pathlib
import random
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import grpc
import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice import v1 as api

from disks import Client
from nodes import cluster as make
from support import harness
from support.polling import until
from support.segments import TINY_SEGMENTS
from support.timing import sized

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("EVERSPAN_ADDRESS") and not os.environ.get("EVERSPAN_BIN")),
    reason="a running server is tested: its disk is its own",
)

SEED = int(os.environ.get("EVERSPAN_SEED", "0")) or random.randrange(1, 1 << 30)
CUTS = int(os.environ.get("EVERSPAN_CUTS", sized(1, 3)))
IMAGE_MEBIBYTES = 1024
CALLERS = 6
# Beside a row, in a page of its own, and in many.
SIZES = (100, 3_000, 30_000, 1_000_000)
# Workflows that each caller keeps; it deletes older ones.
KEPT = 12
# Much happens while rows are written, the log is cut, and deleted rows go.
BUSY = {
    "EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "100",
    "EVERSPAN_STORAGE_LOG_FILE_BYTES": str(1 << 20),
    "EVERSPAN_STORAGE_LOG_PURGE_BYTES": str(4 << 20),
}


def run(*command: str) -> str:
    """A command that must do; what it prints."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout.strip()


@contextmanager
def mounted(image: pathlib.Path, at: pathlib.Path) -> Iterator[None]:
    """The image's file system in `at`."""
    at.mkdir(exist_ok=True)
    device = run("losetup", "--show", "-f", str(image))
    try:
        run("mount", device, str(at))
        try:
            yield
        finally:
            run("umount", str(at))
    finally:
        run("losetup", "-d", device)


@pytest.fixture
def image(tmp_path: pathlib.Path) -> pathlib.Path:
    """An empty disk, where this machine lets one be mounted."""
    path = tmp_path / "disk.img"
    if os.geteuid() != 0:
        pytest.skip("needs root, to mount a disk image; CI has it")
    free = subprocess.run(["losetup", "-f"], capture_output=True, check=False)
    if free.returncode != 0:
        pytest.skip("this machine has no loop devices")
    run("truncate", "-s", f"{IMAGE_MEBIBYTES}M", str(path))
    run("mkfs.ext4", "-q", "-F", str(path))
    return path


class Churn:
    """Clients that start workflows with inputs of all sizes, and delete those from before."""

    def __init__(self, addresses: list[str], dice: random.Random) -> None:
        self.ended = threading.Event()
        self.clients = [Client(addresses[n % len(addresses)]) for n in range(CALLERS)]
        self.threads = []
        for caller, client in enumerate(self.clients, start=1):
            # Each has workflow IDs of its own.
            client.number = caller * 1_000_000
            own = random.Random(dice.random())
            self.threads.append(threading.Thread(target=self.work, args=(client, own)))
        for thread in self.threads:
            thread.start()

    def work(self, client: Client, dice: random.Random) -> None:
        mine: list[str] = []
        while not self.ended.is_set():
            client.size = dice.choice(SIZES)
            try:
                client.start()
                mine.append(f"disk-{client.number}")
                if len(mine) > KEPT:
                    old = mine.pop(0)
                    # Either outcome is right from here on.
                    del client.acknowledged[old]
                    request = api.DeleteWorkflowExecutionRequest(
                        namespace="default", workflow_execution=WorkflowExecution(workflow_id=old)
                    )
                    answer = api.DeleteWorkflowExecutionResponse
                    client.call("DeleteWorkflowExecution", request, answer, 5.0)
            except grpc.RpcError:
                self.ended.wait(0.05)

    def acknowledged(self) -> dict[str, bytes]:
        """What must be there now."""
        return {i: data for c in self.clients for i, data in dict(c.acknowledged).items()}

    def end(self) -> None:
        self.ended.set()
        for thread in self.threads:
            thread.join()


def cut(
    image: pathlib.Path,
    to: pathlib.Path,
    nodes: list[harness.Process],
    dice: random.Random,
    command: Sequence[str] = (),
) -> dict[str, bytes]:
    """Lets clients work on running nodes, and copies the disk as of the moment of the cut. Gives
    what was acknowledged by then. A command is run while they work, and cut short."""
    churn = Churn([node.address for node in nodes], dice)
    running = None
    try:
        if command:
            time.sleep(2)
            running = subprocess.Popen(
                [str(harness.binary()), *command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT
            )
            time.sleep(dice.random() * 0.7)
        else:
            time.sleep(2 + dice.random() * 3)
        for node in nodes:
            node.send(signal.SIGSTOP)
        acknowledged = churn.acknowledged()
        run("cp", "--sparse=always", str(image), str(to))
    finally:
        for node in nodes:
            node.kill9()
        churn.end()
        if running:
            running.kill()
            running.communicate()
    assert acknowledged, "nothing was acknowledged before the cut"
    return acknowledged


def check(address: str, acknowledged: dict[str, bytes]) -> None:
    """All of that is there, and more is taken."""
    client = Client(address)
    client.acknowledged = acknowledged
    client.check()
    client.start()


@pytest.mark.parametrize("segments", [{}, TINY_SEGMENTS], ids=["plain", "segments"])
@pytest.mark.parametrize("number", range(CUTS))
def test_power_cut(
    number: int, segments: dict[str, str], image: pathlib.Path, tmp_path: pathlib.Path
) -> None:
    """A node starts by itself on what the disk has, and everything acknowledged is there."""
    print(f"EVERSPAN_SEED={SEED}")
    copy = tmp_path / "cut.img"
    node = harness.process(tmp_path, tmp_path / "disk" / "data")
    node.environment = BUSY | segments
    with mounted(image, tmp_path / "disk"):
        node.start()
        acknowledged = cut(image, copy, [node], random.Random(SEED + number))
    with mounted(copy, tmp_path / "disk"):
        with node.killed_afterwards():
            check(node.address, acknowledged)


@pytest.mark.parametrize("number", range(CUTS))
def test_power_cut_of_the_first_start(
    number: int, image: pathlib.Path, tmp_path: pathlib.Path
) -> None:
    """Whatever a first start leaves behind, the next one begins with it."""
    print(f"EVERSPAN_SEED={SEED}")
    copy = tmp_path / "cut.img"
    node = harness.process(tmp_path, tmp_path / "disk" / "data")
    with mounted(image, tmp_path / "disk"):
        node.spawn()
        time.sleep(random.Random(SEED + number).random() * 0.5)
        node.send(signal.SIGSTOP)
        run("cp", "--sparse=always", str(image), str(copy))
        node.kill9()
    with mounted(copy, tmp_path / "disk"):
        with node.killed_afterwards():
            check(node.address, {})


@pytest.mark.parametrize("number", range((CUTS + 2) // 3))
def test_power_cut_of_all_nodes(number: int, image: pathlib.Path, tmp_path: pathlib.Path) -> None:
    """Three nodes lose power at once, and go on by themselves with everything acknowledged."""
    print(f"EVERSPAN_SEED={SEED}")
    copy = tmp_path / "cut.img"
    data = {n: tmp_path / "disk" / f"node-{n}" for n in (1, 2, 3)}
    cluster = make(tmp_path, environment=BUSY, data=data)
    with mounted(image, tmp_path / "disk"):
        cluster.start()
        acknowledged = cut(image, copy, list(cluster.nodes), random.Random(SEED + number))
    with mounted(copy, tmp_path / "disk"):
        with cluster:
            check(cluster.nodes[0].address, acknowledged)


@pytest.mark.parametrize("number", range((CUTS + 2) // 3))
def test_power_cut_of_a_split(number: int, image: pathlib.Path, tmp_path: pathlib.Path) -> None:
    """Slots on their way from shard to shard get there, with everything acknowledged."""
    print(f"EVERSPAN_SEED={SEED}")
    copy = tmp_path / "cut.img"
    data = {n: tmp_path / "disk" / f"node-{n}" for n in (1, 2, 3)}
    cluster = make(tmp_path, environment=BUSY, data=data)
    with mounted(image, tmp_path / "disk"):
        cluster.start()
        command = ["cluster", "--address", cluster.nodes[1].address, "split"]
        nodes = list(cluster.nodes)
        acknowledged = cut(image, copy, nodes, random.Random(SEED + number), command)
    with mounted(copy, tmp_path / "disk"):
        for node in cluster.nodes:
            node.spawn()
        for node in cluster.nodes:
            node.await_serving()
        try:
            check(cluster.nodes[0].address, acknowledged)
            # Once the slots are there that were on their way.
            until(lambda: cluster.command("split").returncode == 0, lambda: str(cluster.look()))
            check(cluster.nodes[2].address, acknowledged)
        finally:
            cluster.stop()


@pytest.mark.parametrize("number", range((CUTS + 2) // 3))
def test_power_cut_of_a_backup_and_a_restore(
    number: int, image: pathlib.Path, tmp_path: pathlib.Path
) -> None:
    """A node that loses power while it is backed up has everything; one that loses it while it is
    restored takes the same backup again."""
    print(f"EVERSPAN_SEED={SEED}")
    dice = random.Random(SEED + number)
    copy, disk, backup = tmp_path / "cut.img", tmp_path / "disk", tmp_path / "backup"
    node = harness.process(tmp_path, disk / "data")
    node.environment = BUSY
    with mounted(image, disk):
        node.start()
        command = ["cluster", "--address", node.address, "backup", "--to", str(tmp_path / "half")]
        acknowledged = cut(image, copy, [node], dice, command)
    with mounted(copy, disk):
        node.start()
        check(node.address, acknowledged)
        everspan = [str(harness.binary()), "cluster", "--address"]
        run(*everspan, node.address, "backup", "--to", str(backup))
        node.kill9()
    copy.unlink()

    other = harness.process(tmp_path, disk / "restored")
    restore = [*everspan, other.address, "restore", "--from", str(backup)]
    with mounted(image, disk):
        other.start()
        restoring = subprocess.Popen(restore, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        time.sleep(dice.random())
        other.send(signal.SIGSTOP)
        run("cp", "--sparse=always", str(image), str(copy))
        other.kill9()
        restoring.kill()
        restoring.communicate()
    with mounted(copy, disk):
        # It serves nobody until it has all: only its process is waited for.
        with other.killed_afterwards():
            run(*restore)
            run(*everspan, other.address, "promote")
            check(other.address, acknowledged)
