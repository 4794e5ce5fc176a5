"""What Linux counts for processes and for their disk."""

import os
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

SECTOR_BYTES = 512
# Positions in /proc/PID/stat, after the name.
PARENT, REAPED_TICKS = 1, slice(13, 15)


@dataclass(frozen=True)
class Cost:
    processor_ms: float
    # What all processes wrote to the device. 0 if the file system has no single device.
    written_bytes: float
    # `write_bytes` of /proc/PID/io. It counts a whole folio of the page cache for each changed
    # block, so it may be several times what the device gets.
    dirtied_bytes: float

    def __sub__(self, other: "Cost") -> "Cost":
        return Cost(
            self.processor_ms - other.processor_ms,
            self.written_bytes - other.written_bytes,
            self.dirtied_bytes - other.dirtied_bytes,
        )


def device_bytes(directory: Path) -> int:
    """Syncs the files first, so that it includes what a server has left in the page cache."""
    for path in directory.rglob("*"):
        try:
            with path.open("rb") as file:
                os.fsync(file.fileno())
        except OSError:
            # A directory, a socket, or a file that was just deleted.
            continue
    device = directory.stat().st_dev
    stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(stat.read_text().split()[6]) * SECTOR_BYTES if stat.exists() else 0


def stat_fields(pid: int) -> list[bytes]:
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


def with_descendants(pids: list[int]) -> set[int]:
    parents = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(FileNotFoundError, ProcessLookupError):
            parents[pid] = int(stat_fields(pid)[PARENT])
    found = set(pids)
    while children := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= children
    return found


def processor_ms(pid: int) -> float:
    """Includes the children that it has reaped."""
    reaped = sum(map(int, stat_fields(pid)[REAPED_TICKS])) / os.sysconf("SC_CLK_TCK")
    # The ID that clock_getcpuclockid(3) returns. /proc has only whole ticks.
    return (time.clock_gettime((~pid << 3) | 2) + reaped) * 1000


def dirtied_bytes(pid: int) -> int:
    """Includes the children that it has reaped."""
    io = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(io["write_bytes"])


def usage(pids: list[int]) -> Cost:
    """The totals of processes and their descendants, such as PostgreSQL's, without the device.

    The processes may have ended, if nobody has reaped them yet.
    """
    # A child that ends meanwhile would be counted twice, or not at all.
    while True:
        family = with_descendants(pids)
        try:
            total = Cost(sum(map(processor_ms, family)), 0, sum(map(dirtied_bytes, family)))
            if family <= with_descendants(pids):
                return total
        except OSError:
            if family <= with_descendants(pids):
                raise


def cost(pids: list[int], directory: Path) -> Cost:
    """`usage`, and the writes to the directory's device."""
    written = device_bytes(directory)
    return replace(usage(pids), written_bytes=written)
