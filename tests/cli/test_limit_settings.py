"""Rates, activity types and debounce as settings of a limit: how they are set, shown and stored."""

from __future__ import annotations

import json
import pathlib
import re
import subprocess
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

import pytest
import requests
from temporalio.api.workflowservice.v1 import PollWorkflowTaskQueueRequest
from temporalio.client import Client
from temporalio.common import Priority

from support.concurrency_limits import Limits, Refused
from support.harness import Process, process, run_everspan
from support.polling import until
from support.tools import last_release

pytestmark = pytest.mark.everspan

PER_MINUTE = {"starts": 100, "period_ms": 60_000}
CREATE = "EVERSPAN_CONCURRENCY_LIMITS_CREATE"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    flags = ["--search-attribute=Customer=Keyword"]
    with process(tmp_path_factory.mktemp("settings"), arguments=flags) as own:
        limits(own, "set --task-queue paced --rate 100/1m")
        yield own


def run(node: Process, words: str) -> subprocess.CompletedProcess[str]:
    return run_everspan("limits", "concurrency", *words.split(), "--address", node.address)


def limits(node: Process, words: str) -> str:
    done = run(node, words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def as_json(node: Process, words: str) -> Any:
    return json.loads(limits(node, f"{words} --json"))


def settings(limit: dict[str, Any]) -> tuple[Any, ...]:
    return limit["places"], limit["rate"], limit["keep_newest"]


def stored(node: Process) -> list[dict[str, Any]]:
    return Limits(node.http).call("ListConcurrencyLimits").get("limits", [])


@pytest.mark.parametrize(
    ("scope", "description"),
    [
        ("--task-queue q", "activities of task queue q"),
        ("--task-queue q --by-fairness-key", "activities of task queue q, for each fairness key"),
        ("--activity-type A", "activities of type A"),
        ("--activity-type A --by-fairness-key", "activities of type A, for each fairness key"),
        ("--workflow-type W", "workflows of type W"),
        ("--by-fairness-key", "workflows of all types, for each fairness key"),
        ("--workflow-type W --by-attribute Customer", "workflows of type W, for each Customer"),
    ],
)
def test_every_scope_takes_a_rate_alone(node: Process, scope: str, description: str) -> None:
    done = run(node, f"set {scope} --rate 100/60s")
    assert f": {description}\nRate: at most 100 starts per 1m\n" in done.stdout, done.stderr
    assert "Warning" not in done.stderr
    assert settings(as_json(node, f"remove {scope}")) == (None, PER_MINUTE, False)


def test_omitted_settings_keep_their_values(node: Process) -> None:
    scope = "--workflow-type Sync --by-fairness-key"
    for words, expected in [
        ("set --keep newest", (None, None, True)),
        ("set --rate 100/m", (None, PER_MINUTE, True)),
        ("set --permits 2", (2, PER_MINUTE, True)),
        ("override --key gold --permits 5", (2, PER_MINUTE, True)),
        ("set --keep all", (2, PER_MINUTE, False)),
        ("set --rate unlimited", (2, None, False)),
        ("set --permits unlimited --rate 100/1m --keep newest", (None, PER_MINUTE, True)),
    ]:
        assert settings(as_json(node, f"{words} {scope}")) == expected, words
    assert "Keep: newest" in limits(node, f"show {scope}")
    head, first, *_, last = (row.split()[-2:] for row in limits(node, "list").splitlines())
    assert (head, first, last) == (["RATE", "KEEP"], ["100/1m", "all"], ["100/1m", "newest"])


def test_a_change_says_what_it_did(node: Process) -> None:
    scope = "--activity-type Model --by-fairness-key"
    for words, said in [
        ("set --rate 7/min", "Created limit N"),
        ("set --rate 7/1m", "Limit N is unchanged"),
        ("set --rate 1000/day", "Changed limit N: rate from 7/1m to 1000/1d"),
        (
            "set --rate 100000/day --rate 500/min --permits 2",
            "Changed limit N: permits from unlimited to 2, rate from 1000/1d to 500/1m + 100000/1d",
        ),
        (
            "override --key gold --rate off",
            "Changed limit N: rate of gold from 500/1m + 100000/1d to unlimited",
        ),
        (
            "override --key gold --rate default --permits none",
            "Changed limit N: permits of gold from 2 to unlimited, "
            "rate of gold from unlimited to 500/1m + 100000/1d",
        ),
    ]:
        first = limits(node, f"{words} {scope}").splitlines()[0]
        assert re.sub(r"imit \d+", "imit N", first) == said
    limits(node, f"remove {scope}")


def test_several_rates_survive_a_restart(tmp_path: pathlib.Path) -> None:
    scope, own = "--activity-type A --by-fairness-key", process(tmp_path, tmp_path / "data")
    commands = [f"set {scope} --rate 5/1m --rate 9/1d", f"override {scope} --key gold --rate 7/1s"]
    own.environment = {CREATE: "task-queue=q rate=2/1h rate=1/1s"}
    with own:
        until(lambda: stored(own), own.tail)
        for words in commands:
            limits(own, words)
        own.restart()
        assert "1/1s + 2/1h" in limits(own, "list")
        shown = limits(own, f"show {scope}")
        assert "5 starts per 1m and 9 starts per 1d" in shown
        assert shown.split()[-3:] == ["gold", "unlimited", "7/1s"]
        assert "0 of 5/1m, 0 of 9/1d" in limits(own, f"show {scope} --key free")


def test_debounce_across_workflow_types_warns(node: Process) -> None:
    assert "replaces runs of other types" in run(node, "set --by-fairness-key --keep newest").stderr
    limits(node, "remove --by-fairness-key")


def test_a_task_queue_update_keeps_the_rate(node: Process) -> None:
    url = f"http://{node.http}/api/v1/namespaces/default/task-queues/paced/update-config"
    for change, permits in ({"concurrencyLimit": {"concurrentTasks": 5}}, 5), ({}, None):
        body = {"taskQueueType": "TASK_QUEUE_TYPE_ACTIVITY", "updateQueueConcurrencyLimit": change}
        config = requests.post(url, json=body, timeout=30).json()["config"]
        assert ("queueConcurrencyLimit" in config) == bool(permits)
        limit = as_json(node, "show --task-queue paced")["limit"]
        assert settings(limit) == (permits, PER_MINUTE, False)


async def test_a_key_shows_its_next_start(node: Process) -> None:
    scope, client = "--workflow-type Mail --by-fairness-key", await Client.connect(node.address)
    limits(node, f"set {scope} --rate 1/10d")
    for name in "ab":
        priority = Priority(fairness_key="acme")
        await client.start_workflow("Mail", id=name, task_queue="mail", priority=priority)
    poll = PollWorkflowTaskQueueRequest(namespace="default", task_queue={"name": "mail"})
    task = await client.workflow_service.poll_workflow_task_queue(poll)

    def delayed() -> Any:
        gate = as_json(node, f"show {scope} --key acme")["gate"]
        return gate["recent_starts"] and gate["next_start_time"]

    next_start = datetime.fromisoformat(until(delayed)[:19])
    wait = next_start - task.started_time.ToDatetime().replace(microsecond=0)
    assert timedelta(days=10) <= wait < timedelta(days=11)
    shown = limits(node, f"show {scope} --key acme")
    assert re.search("Starts in the last period: 1, next start in (9|10) d", shown), shown
    assert re.search("NEXT START\nacme .* 1 +in (9|10) d", limits(node, f"show {scope}"))
    idle = as_json(node, f"show {scope} --key idle")["gate"]
    assert (idle["recent_starts"], idle["next_start_time"]) == (0, None)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("--task-queue paced", "required"),
        ("--task-queue paced --rate 100", "such as 100/1m"),
        ("--task-queue paced --rate 0/1s", "set 0 permits"),
        ("--task-queue paced --rate 1/32d", "between 10ms and 31d"),
        ("--task-queue paced --rate 1/min --rate 2/60s", "have the same period"),
        ("--task-queue paced --rate 1/min --rate off", "cannot be combined"),
        ("--task-queue paced --rate unlimited", "to disable the limit, remove it"),
        ("--task-queue paced --rate 1/1s --keep newest", "only a limit on workflows"),
        ("--activity-type A --permits 1 --keep newest", "only a limit on workflows"),
        ("--workflow-type W --keep oldest", "newest, all"),
        ("--workflow-type W --keep all", "there is no concurrency limit"),
        ("--activity-type A --task-queue q --permits 1", "cannot be used with"),
        ("--activity-type= --by-fairness-key --permits 1", "is empty"),
    ],
)
def test_invalid_flags_change_nothing(node: Process, words: str, reason: str) -> None:
    before, done = stored(node), run(node, f"set {words}")
    assert done.returncode != 0 and reason in done.stderr, done.stderr
    assert stored(node) == before


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"rate": {}}, "1 to 1000000 starts"),
        ({"rate": {"starts": 1}}, "between 10ms and 31d"),
        ({"rate": {"starts": 1, "period_ms": str(2**64 - 1)}}, "between 10ms and 31d"),
        ({"rate": PER_MINUTE, "remove_rate": True}, "both `rate` and `remove_rate`"),
        ({"scope": {"activity_type": "A", "workflow_type": "W"}}, "cannot also have"),
        ({"scope": {"activity_type": "A", "by_attribute": "Customer"}}, "not by search attribute"),
        ({"scope": {"activity_type": "A" * 1001}}, "longer than 1000 bytes"),
    ],
)
def test_invalid_requests_change_nothing(
    node: Process, fields: dict[str, Any], reason: str
) -> None:
    before, request = stored(node), {"scope": {"task_queue": "paced"}, "places": 9} | fields
    with pytest.raises(Refused, match=reason) as raised:
        Limits(node.http).call("SetConcurrencyLimit", **request)
    assert raised.value.status == 400 and stored(node) == before


@pytest.mark.parametrize(
    ("declared", "reason"),
    [
        ("activity-type=A", "needs permits=N, rate=N/PERIOD or keep=newest"),
        ("activity-type=A rate=5", "such as 100/1m"),
        ("activity-type=A rate=5/1s permits=few", "needs permits=N"),
        ("activity-type=A keep=newest", "only a limit on workflows"),
        ("workflow-type=W permits=1 keep=oldest", "keep=newest or keep=all"),
    ],
)
def test_an_invalid_declaration_is_rejected(
    tmp_path: pathlib.Path, declared: str, reason: str
) -> None:
    own = process(tmp_path)
    own.environment = {CREATE: declared}
    with pytest.raises(pytest.fail.Exception, match=reason), own:
        pass


def test_declared_limits_survive_a_backup(tmp_path: pathlib.Path) -> None:
    declared = "activity-type=A rate=100/1m,workflow-type=W keep=newest,task-queue=q permits=3"
    expected = [(None, PER_MINUTE, False), (None, None, True), (3, None, False)]
    own = process(tmp_path, tmp_path / "data")
    own.environment = {CREATE: declared}
    with own:
        until(lambda: len(stored(own)) == 3, own.tail)
        own.environment = {}
        own.restart()
        assert [settings(limit) for limit in as_json(own, "list")] == expected
        run_everspan(
            "cluster", "backup", "--to", tmp_path / "backup", "--address", own.address, check=True
        )
    with process(tmp_path, tmp_path / "restored") as own:
        run_everspan(
            "cluster",
            "restore",
            "--from",
            tmp_path / "backup",
            "--address",
            own.address,
            check=True,
        )
        run_everspan("cluster", "thaw", "--address", own.address, check=True)
        assert [settings(limit) for limit in as_json(own, "list")] == expected


def test_limits_of_the_released_build_open_whole(tmp_path: pathlib.Path) -> None:
    own = process(tmp_path, tmp_path / "data", ["--search-attribute=Customer=Keyword"])
    own.release = last_release()
    with own:
        for scope in "--task-queue q", "--workflow-type W":
            limits(own, f"set {scope} --permits 2 --reason why")
        for scope in (
            "--task-queue q --by-fairness-key",
            "--by-fairness-key",
            "--by-attribute Customer",
        ):
            limits(own, f"override {scope} --key gold --permits 7")
        before = stored(own)
        assert len(before) == 5
        own.release = None
        own.restart()
        assert stored(own) == before

        limits(own, "set --workflow-type W --rate 100/1m --keep newest")
        words = f"limits concurrency set --workflow-type W --places 4 --address {own.address}"
        subprocess.run([last_release(), *words.split()], check=True, timeout=60)
        assert settings(as_json(own, "show --workflow-type W")["limit"]) == (4, PER_MINUTE, True)


async def test_rates_and_used_starts_of_the_last_release_open_whole(tmp_path: pathlib.Path) -> None:
    scope, own = "--workflow-type Mail --by-fairness-key", process(tmp_path, tmp_path / "data")
    poll = PollWorkflowTaskQueueRequest(namespace="default", task_queue={"name": "mail"})

    def next_start() -> Any:
        gate = as_json(own, f"show {scope} --key acme")["gate"]
        return gate["recent_starts"] == 1 and gate["next_start_time"]

    own.release = last_release()
    with own:
        limits(own, f"set {scope} --rate 1/10d")
        limits(own, "set --activity-type A --rate 100/1m --permits 2")
        limits(own, "set --workflow-type Sync --keep newest --yes")
        client = await Client.connect(own.address)
        for name in "ab":
            priority = Priority(fairness_key="acme")
            await client.start_workflow("Mail", id=name, task_queue="mail", priority=priority)
        first = await client.workflow_service.poll_workflow_task_queue(poll)
        await client.get_workflow_handle(first.workflow_execution.workflow_id).terminate()
        due = until(next_start)

        own.release = None
        own.restart()
        assert [settings(limit) for limit in as_json(own, "list")] == [
            (None, {"starts": 1, "period_ms": 864_000_000}, False),
            (2, PER_MINUTE, False),
            (None, None, True),
        ]
        assert until(next_start) == due

        limits(own, f"override {scope} --key acme --rate unlimited")
        second = await client.workflow_service.poll_workflow_task_queue(poll)
        assert {task.workflow_execution.workflow_id for task in (first, second)} == {"a", "b"}
