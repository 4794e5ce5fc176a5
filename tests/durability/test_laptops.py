"""A development server works on a crowded disk, and after its machine has slept."""

from __future__ import annotations

import pathlib
import time

import pytest

from archives import HOUR, Clock
from disks import mounted
from support import harness
from support.newer_api import Api

pytestmark = pytest.mark.everspan


def test_a_crowded_disk_does_not_reject_starts(tmp_path: pathlib.Path) -> None:
    with mounted(tmp_path / "disk", 512) as disk:
        (disk / "other").write_bytes(bytes(400 << 20))
        with harness.process(tmp_path, disk / "data") as server:
            assert (
                harness.run_everspan("cluster", "status", "--address", server.address).returncode
                == 0
            )
            assert Api(server.address).start("first").started


def test_a_workflow_after_a_weekend_starts_at_the_new_time(tmp_path: pathlib.Path) -> None:
    server, clock = harness.process(tmp_path), Clock(tmp_path, begins_now=True)
    server.environment |= clock.environment
    with server:
        api, friday = Api(server.address), int(time.time())
        clock.jump(60 * HOUR)
        api.start("monday")
        assert api.events("monday")[0].event_time.seconds >= friday + clock.ahead
