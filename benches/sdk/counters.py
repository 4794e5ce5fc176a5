"""What Linux counts for a process and for its disk."""

import os
import time
from dataclasses import dataclass
from pathlib import Path

SECTOR_BYTES = 512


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


def cost(pid: int, directory: Path) -> Cost:
    """The totals of a process. It may have ended, if nobody has reaped it yet."""
    written = device_bytes(directory)
    # The ID that clock_getcpuclockid(3) returns. /proc has only whole ticks.
    seconds = time.clock_gettime((~pid << 3) | 2)
    io = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return Cost(seconds * 1000, written, int(io["write_bytes"]))
