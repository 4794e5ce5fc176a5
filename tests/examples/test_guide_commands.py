"""Runs the commands of the guides as typed, against one server and the workers that they name."""

from __future__ import annotations

import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator

import pytest

from support import harness
from support.harness import Process
from support.polling import until

pytestmark = pytest.mark.everspan

GUIDES = harness.ROOT / "docs/guides"
TIMEOUT = 90
# Guides whose commands need other machines, services or packages, with the tests that cover them.
TESTED_ELSEWHERE = {
    "agents": "examples/test_examples.py",
    "apply": "cli/test_apply.py",
    "chaos": "sdk/test_faults.py",
    "install": "deploy/test_release.py",
    "moving": "moving/test_moving.py",
    "notify": "notify/test_notify.py",
    "replay": "replay/test_replay_command.py",
    "sql": "cli/test_sql.py",
    "testing": "sdk/test_time_skipping.py",
    "web-ui": "page/test_links_page.py",
}
TYPED = [
    "docs/guides/approval.md",
    "docs/guides/http-api.md",
    "docs/guides/limits.md",
    "docs/guides/schedules.md",
    "docs/guides/search-attributes.md",
    "docs/guides/sizes.md",
    "docs/guides/versions.md",
    "docs/guides/workflows.md",
]
COMMAND = re.compile(
    r"^    ((?:everspan|curl|python|cargo) .*|API=.*)((?:\n      .*)*)", re.MULTILINE
)


def commands(guide: str | pathlib.Path) -> list[str]:
    return ["".join(parts) for parts in COMMAND.findall((harness.ROOT / guide).read_text())]


class Reader:
    """A shell in a copy of the examples, with `everspan` in its PATH."""

    def __init__(self, server: Process, root: pathlib.Path) -> None:
        self.server, self.folder = server, root / "examples"
        shutil.copytree(harness.ROOT / "examples/python", self.folder)
        shop = (
            (harness.ROOT / "docs/guides/tutorial.md")
            .read_text()
            .split("```python\n")[1]
            .split("```")[0]
        )
        (self.folder / "shop.py").write_text(shop)
        (root / "everspan").symlink_to(harness.binary().resolve())
        path = os.pathsep.join([str(root), os.path.dirname(sys.executable), os.environ["PATH"]])
        own = {"PATH": path, "TEMPORAL_ADDRESS": server.address, "no_proxy": "127.0.0.1"}
        self.environment = os.environ | own
        self.workers: list[subprocess.Popen[bytes]] = []

    def start(self, command: str) -> None:
        """Starts a worker in a terminal of its own, and waits until it polls."""
        worker = subprocess.Popen(
            command.split(), cwd=self.folder, env=self.environment, stdin=subprocess.PIPE
        )
        self.workers.append(worker)
        source = (self.folder / command.split()[1]).read_text()
        queue = re.findall(r'(?:task_queue=|TASK_QUEUE = )"(\w+)"', source)[0]
        describe = f"everspan task-queue describe -t {queue} --json"
        until(lambda: f'"{worker.pid}@' in self.run(describe), f"{command} polls")
        if "approval" in command:
            until(lambda: "approval-of" in self.run("everspan workflow list"), "the request starts")

    def run(self, command: str) -> str:
        """Runs a command that must succeed, and agrees to its questions."""
        command = command.replace("127.0.0.1:7243", self.server.http)
        if command.startswith("API="):
            self.environment["API"] = command.removeprefix("API=")
            return ""
        done = subprocess.run(
            ["bash", "-c", re.sub("^curl", "curl --fail-with-body", command)],
            cwd=self.folder,
            env=self.environment,
            input="y\n",
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return " ".join((done.stdout + done.stderr).split())

    def follow(self, typed: list[str]) -> list[str]:
        """Returns the output of each command that is not a worker."""
        printed = []
        for command in typed:
            if command.startswith("python "):
                self.start(command)
            else:
                printed.append(self.run(command))
        return printed


@pytest.fixture
def reader(tmp_path: pathlib.Path) -> Iterator[Reader]:
    server = harness.process(tmp_path)
    server.environment = {"EVERSPAN_NODE_MEMORY_BYTES": str(2 << 30)}
    with server:
        own = Reader(server, tmp_path)
        yield own
        for worker in own.workers:
            worker.kill()
            worker.communicate()


def test_every_guide_with_commands_has_a_test() -> None:
    with_commands = {path.stem for path in GUIDES.glob("*.md") if commands(path)}
    assert with_commands == {pathlib.Path(path).stem for path in TYPED} | set(TESTED_ELSEWHERE)
    assert all((harness.ROOT / "tests" / path).exists() for path in TESTED_ELSEWHERE.values())


def test_schedule_of_the_guide_completes_its_triggered_and_backfilled_runs(reader: Reader) -> None:
    *typed, update, delete = commands("docs/guides/schedules.md")
    created, *_ = reader.follow(typed)
    assert "When Weekdays at 03:00 in Europe/Oslo Next " in created
    count = """everspan workflow count --json --query "ExecutionStatus = 'Completed'" """
    until(lambda: int(json.loads(reader.run(count)).get("count", 0)) >= 6, "six runs complete")
    reader.follow([update, delete])
    assert "no schedules found" in reader.run("everspan schedule list")


@pytest.mark.parametrize("day", ["2040-03-25", "2040-10-28"])
def test_time_at_a_clock_change_is_due_once(reader: Reader, day: str) -> None:
    flags = f"--cron '30 2 * * *' --time-zone Europe/Oslo --start-time {day}T00:00:00+02:00"
    reader.run(f"everspan schedule create -s dst {flags} --type Report -t reports")
    described = json.loads(reader.run("everspan schedule describe -s dst --json"))
    assert sum(time.startswith(day) for time in described["info"]["futureActionTimes"]) == 1


def test_pinned_workflow_of_the_guide_ends_on_its_first_version(reader: Reader) -> None:
    typed = commands("docs/guides/versions.md")
    *_, result, _ = reader.follow(typed)
    assert "ended on v1" in result
    reader.run("everspan workflow query -w trial-2 --name status")
    count = typed[-1].replace("trials:v1", "trials:v2") + " --json"
    assert int(json.loads(reader.run(count))["count"]) == 1


def test_workflow_of_the_guide_is_found_by_its_search_attributes(reader: Reader) -> None:
    _, _, listed, counted = reader.follow(commands("docs/guides/search-attributes.md"))
    assert "order-8" in listed and "acme" in counted


def test_request_of_the_guide_is_approved_from_another_terminal(reader: Reader) -> None:
    status, _, result = reader.follow(commands("docs/guides/approval.md"))
    assert "open" in status and "a trip to Oslo: approved" in result


def test_size_limits_of_the_guide_are_raised_and_restored(reader: Reader) -> None:
    _, listed, restored = reader.follow(commands("docs/guides/sizes.md"))
    assert "32 MiB 1 GiB 500000" in listed and "default: 2 MiB 1 GiB" in restored


def test_concurrency_limits_of_the_guide_are_accepted(reader: Reader) -> None:
    assert any(
        "CallModel" in printed for printed in reader.follow(commands("docs/guides/limits.md"))
    )


def test_order_of_the_http_guide_completes(reader: Reader) -> None:
    printed = reader.follow(
        ["python shop.py", "python approval.py", *commands("docs/guides/http-api.md")]
    )
    assert any("approved" in text for text in printed) and "Posten" in printed[-1]


def test_commands_of_the_workflows_guide_succeed(reader: Reader) -> None:
    reader.run("everspan namespace create shop")
    typed = commands("docs/guides/workflows.md")
    # The guide's later commands are for an order whose code has failed.
    stuck = [command for command in typed if " -w order-7" in command and "retry" in command]
    stuck += [command for command in typed if command.startswith("everspan replay")]
    printed = reader.follow(["python shop.py", *(one for one in typed if one not in stuck)])
    assert len(stuck) == 2 and "tea is on its way" in printed[3]
