"""`everspan limits concurrency`, its limits in the API and the configuration, and their roles."""

from __future__ import annotations

import asyncio
import json
import pathlib
import subprocess
import uuid
from types import SimpleNamespace
from typing import Any, Iterator

import pytest
import requests
from guarded import ADMIN_KEY
from temporalio.api.operatorservice.v1 import RemoveSearchAttributesRequest
from temporalio.api.workflowservice.v1 import PollWorkflowTaskQueueRequest
from temporalio.client import Client
from temporalio.common import Priority
from temporalio.service import RPCError

from support.concurrency_limits import Limits, Refused
from support.harness import Process, admin_key_setting, process, run_everspan
from support.newer_api import Api
from support.polling import until

pytestmark = pytest.mark.everspan

DECLARED = "task-queue=declared by-fairness-key permits=3"
HOSTILE = "a\x1b[31m\nb"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    directory = tmp_path_factory.mktemp("concurrency")
    flags = ["--namespace=other", "--search-attribute=Customer=Keyword"]
    flags.append("--search-attribute=Account=Int")
    own = process(directory, directory / "data", [*flags, "--search-attribute=Note=Text"])
    own.environment = {
        **admin_key_setting(directory, ADMIN_KEY),
        "EVERSPAN_AUDIT_FILE": str(directory / "audit.log"),
        "EVERSPAN_CONCURRENCY_LIMITS_CREATE": DECLARED,
        "EVERSPAN_LIMITS_BATCH_EXECUTIONS_PER_SECOND_MAX": "50",
    }
    with own:
        yield own


def run(node: Process, *words: str, key: str = ADMIN_KEY) -> subprocess.CompletedProcess[str]:
    return run_everspan(*words, "--address", node.address, "--tls=false", "--api-key", key)


def limits(node: Process, *words: str) -> str:
    done = run(node, "limits", "concurrency", *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def api(node: Process, path: str, body: dict[str, Any] | None = None) -> requests.Response:
    return requests.request(
        "GET" if body is None else "POST",
        f"http://{node.http}/api/v1/namespaces/default/{path}",
        json=body,
        headers={"authorization": f"Bearer {ADMIN_KEY}"},
        timeout=30,
    )


async def test_a_limit_from_its_creation_to_its_removal(node: Process) -> None:
    client = await Client.connect(node.address, api_key=ADMIN_KEY, tls=False)
    scope = {"workflow_type": "Order", "by_fairness_key": True}
    flags = ["--workflow-type", "Order", "--by-fairness-key"]
    made = json.loads(limits(node, "set", *flags, "--places", "1", "--reason", "fair", "--json"))
    assert (made["places"], made["is_counting"], made["reason"]) == (1, False, "fair")
    assert made["identity"], "the caller is recorded"
    number, own = ["--limit", str(made["number"])], Limits(node.http, key=ADMIN_KEY)
    priority = Priority(fairness_key=HOSTILE)
    for n, name in enumerate(["first", "second", "third"]):
        await client.start_workflow("Order", id=name, task_queue="orders", priority=priority)
        own.await_gate(1, n, HOSTILE, **scope)

    (row,) = (line for line in limits(node, "list").splitlines() if "Order" in line)
    assert row.split()[-6:] == ["1", "0", "1", "2", "in", "force"]
    busiest = limits(node, "show", *number)
    assert "Keys in use: 1, admitted: 1, queued: 2" in busiest and "a\\u{1b}[31m\\nb" in busiest
    shown = limits(node, "show", *flags, "--key", HOSTILE, "--rows", "1")
    holders, waiters = shown.split("WAITS FOR")
    assert "first" in holders and "second" in waiters and "and 1 more" in waiters
    described = run(node, "workflow", "describe", "-w", "second").stdout
    assert f"under concurrency limit {made['number']}" in described
    assert "EverspanWaiters" not in described and "EverspanWaitsFor" not in described
    assert "Waits for" not in run(node, "workflow", "describe", "-w", "first").stdout
    assert "\x1b" not in busiest + shown + described

    limits(node, "override", *number, "--key", HOSTILE, "--key", "gold", "--places", "2")
    gate = own.await_gate(2, 1, HOSTILE, **scope)
    assert [waiter["workflowId"] for waiter in gate["waiters"]] == ["third"]
    assert "Reason: fair" in limits(node, "override", *number, "--key=gold", "--places=default")
    changed = json.loads(limits(node, "set", *number, "--places", "unlimited", "--json"))
    assert (changed["places"], changed["overrides"]) == (None, [{"key": HOSTILE, "places": 2}])

    assert "Removed limit" in limits(node, "remove", *flags)
    assert "Order" not in limits(node, "list")
    assert (
        "there is no concurrency limit"
        in run(node, "limits", "concurrency", "show", *number).stderr
    )


async def test_a_counted_holder_shows_no_priority(node: Process) -> None:
    client = await Client.connect(node.address, api_key=ADMIN_KEY, tls=False)
    await client.start_workflow("Counted", id="counted", task_queue="counted")
    poll = PollWorkflowTaskQueueRequest(namespace="default", task_queue={"name": "counted"})
    await client.workflow_service.poll_workflow_task_queue(poll)
    limits(node, "set", "--workflow-type=Counted", "--places=1")
    row = limits(node, "show", "--workflow-type=Counted").splitlines()[-1]
    assert row.split()[-4:-1] == ["counted", "-", "-"]
    limits(node, "remove", "--workflow-type=Counted")


def test_an_override_takes_a_number_of_an_int_attribute(node: Process) -> None:
    assert "-7" in limits(node, "override", "--by-attribute=Account", "--key=-7", "--places=2")
    limits(node, "remove", "--by-attribute=Account")


async def test_a_change_is_sent_again_after_its_connection_broke(node: Process) -> None:
    host, port = node.address.rsplit(":", 1)
    broken = []

    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while data := await source.read(65_536):
            if b"switching" in data and not broken:
                broken.append(data)
                break
            sink.write(data)
        sink.close()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies, requests = await asyncio.open_connection(host, int(port))
        await asyncio.gather(copy(reader, requests), copy(replies, writer), return_exceptions=True)

    async with await asyncio.start_server(forward, "127.0.0.1", 0) as balancer:
        front = SimpleNamespace(address=f"127.0.0.1:{balancer.sockets[0].getsockname()[1]}")
        shown = await asyncio.to_thread(
            limits, front, "set", "--task-queue=switching", "--places=1"
        )
    assert broken and "at most 1 activity of task queue switching" in shown
    limits(node, "remove", "--task-queue=switching")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("set --places 1", "required"),
        ("set --task-queue q --places many", "neither a whole number"),
        ("set --task-queue q --places 3000000000", "at most 2147483647 permits"),
        ("set --task-queue q --places unlimited", "to disable the limit, remove it"),
        ("set --task-queue /_sys/q --places 1", "reserved"),
        ("set --workflow-type= --by-fairness-key --places 1", "is empty"),
        ("set --task-queue q --by-attribute Customer --places 1", "cannot be used with"),
        ("set --by-attribute Nothing --places 1", "no custom search attribute Nothing"),
        ("set --by-attribute Note --places 1", "Keyword or Int"),
        ("set --limit 999 --places 1", "no concurrency limit 999"),
        ("set -n nowhere --task-queue q --places 1", "nowhere"),
        ("override --task-queue q --key a --places 1", "no keys"),
        ("override --by-fairness-key --key= --places 1", "empty"),
        (f"override --by-fairness-key --key {'k' * 65} --places 1", "at most 64 bytes"),
        ("override --by-fairness-key --key a --key a --places 1", "twice"),
        ("override --by-fairness-key --key a --places default", "no concurrency limit"),
        ("override --by-attribute Account --key 007 --places 1", "a whole number such as 7"),
        ("override --by-attribute Account --key abc --places 1", "a whole number such as 7"),
        ("remove --task-queue q", "no concurrency limit on activities of task queue q"),
    ],
)
def test_mistakes_change_nothing(node: Process, words: str, said: str) -> None:
    own = Limits(node.http, key=ADMIN_KEY)
    before = own.call("ListConcurrencyLimits")
    done = run(node, "limits", "concurrency", *words.split())
    assert done.returncode != 0 and said in done.stderr, done.stderr
    assert own.call("ListConcurrencyLimits") == before


def test_the_api_has_the_limit_of_a_whole_queue(node: Process) -> None:
    def update(change: dict[str, Any], kind: str = "ACTIVITY") -> requests.Response:
        body = {"taskQueueType": f"TASK_QUEUE_TYPE_{kind}", "identity": "me"}
        body |= {"updateQueueConcurrencyLimit": change}
        return api(node, "task-queues/mail/update-config", body)

    def described() -> Any:
        query = "taskQueueType=TASK_QUEUE_TYPE_ACTIVITY&reportConfig=true"
        config = api(node, f"task-queues/mail?{query}").json().get("config", {})
        return config.get("queueConcurrencyLimit")

    five = {"concurrencyLimit": {"concurrentTasks": 5}, "reason": "a small database"}
    echoed = update(five).json()["config"]["queueConcurrencyLimit"]
    assert echoed["concurrencyLimit"] == {"concurrentTasks": 5} and described() == echoed
    assert echoed["metadata"]["updateIdentity"] == "me"
    assert "Reason: a small database" in limits(node, "show", "--task-queue", "mail")
    limits(node, "set", "--task-queue", "mail", "--places", "7")
    assert update({"concurrencyLimit": {"concurrentTasks": -1}}).status_code == 400
    assert update(five, "WORKFLOW").status_code == 400
    assert described()["concurrencyLimit"] == {"concurrentTasks": 7}
    assert update({}).ok and described() is None
    assert "mail" not in limits(node, "list")


async def test_an_attribute_stays_while_a_limit_uses_it(node: Process) -> None:
    client = await Client.connect(node.address, api_key=ADMIN_KEY, tls=False)
    request = RemoveSearchAttributesRequest(namespace="other", search_attributes=["Customer"])
    limits(node, "-n", "other", "set", "--by-attribute", "Customer", "--places", "1")
    with pytest.raises(RPCError, match="first remove the concurrency limit"):
        await client.operator_service.remove_search_attributes(request)
    limits(node, "-n", "other", "remove", "--by-attribute", "Customer")
    await client.operator_service.remove_search_attributes(request)


def test_a_tenant_has_only_its_own_limits(node: Process) -> None:
    def key_of(role: str) -> str:
        return run(node, "keys", "create", "--role", role, "--namespace", "other").stdout.strip()

    reader, writer = key_of("read"), key_of("write")
    secret = {"scope": {"task_queue": str(uuid.uuid4())}}
    calls = {
        "SetConcurrencyLimit": secret | {"places": 1},
        "ListConcurrencyLimits": {},
        "DescribeConcurrencyLimit": secret,
        "RemoveConcurrencyLimit": secret,
    }

    def status(namespace: str, key: str, method: str) -> int:
        try:
            Limits(node.http, namespace, key).call(method, **calls[method])
        except Refused as refusal:
            return refusal.status
        return 200

    assert status("default", ADMIN_KEY, "SetConcurrencyLimit") == 200
    for namespace, key in [("default", writer), ("nowhere", writer), ("", writer), ("other", "")]:
        assert [status(namespace, key, method) for method in calls] == [403] * 4
    assert [status("other", reader, method) for method in calls] == [403, 200, 404, 403]
    assert [status("other", writer, method) for method in calls] == [200] * 4
    assert status("default", ADMIN_KEY, "RemoveConcurrencyLimit") == 200
    assert run(node, "limits", "concurrency", "list", key=writer).returncode == 1
    assert run(node, "limits", "concurrency", "list", "-n", "other", key=reader).returncode == 0

    url = f"http://{node.http}/everspan.admin.v1.Admin/"
    headers = {"authorization": f"Bearer {ADMIN_KEY}"}
    form = requests.post(url + "ListConcurrencyLimits", data="{}", headers=headers, timeout=30)
    assert form.status_code == 415
    assert (
        requests.post(url + "ListApiKeys", json={}, headers=headers, timeout=30).status_code == 404
    )


def test_incident_commands_need_a_role_in_their_namespace(node: Process) -> None:
    def key_of(role: str) -> str:
        return run(node, "keys", "create", "--role", role, "--namespace", "other").stdout.strip()

    reader, writer, work = key_of("read"), key_of("write"), {"scope": {"activity_type": "charge"}}
    calls = [
        ("PauseWork", work),
        ("ResumeWork", work),
        ("UpdateTaskQueue", {"task_queue": "render", "retry_lost_activities": False}),
        ("ListTaskQueueSettings", {}),
        ("DescribeBatchJob", {"job_id": "none"}),
        ("UpdateBatchJob", {"job_id": "none", "per_second": 50}),
        ("UpdateBatchJob", {"job_id": "none", "per_second": 51}),
    ]

    def status(namespace: str, key: str, method: str, fields: dict[str, object]) -> int:
        try:
            Limits(node.http, namespace, key).call(method, **fields)
        except Refused as refusal:
            return refusal.status
        return 200

    for namespace, key, expected in [
        ("default", writer, [403] * 7),
        ("other", reader, [403, 403, 403, 200, 404, 403, 403]),
        ("other", writer, [200, 200, 200, 200, 404, 404, 403]),
        ("other", ADMIN_KEY, [200, 200, 200, 200, 404, 404, 404]),
    ]:
        assert [status(namespace, key, *call) for call in calls] == expected


def test_the_configuration_creates_what_is_missing(node: Process) -> None:
    """The restart also writes out the audit log."""
    scope = {"task_queue": "declared", "by_fairness_key": True}
    changed, removed = (Limits(node.http, name, ADMIN_KEY) for name in ("default", "other"))
    assert [own.gate("a", **scope)["places"] for own in (changed, removed)] == [3, 3]
    changed.set(9, **scope)
    limits(node, "set", "-n", "other", "--task-queue=declared", "--places=1")
    listed = json.loads(limits(node, "list", "-n", "other", "--json"))
    assert (listed[0]["is_configured"], listed[-1]["is_configured"]) == (True, False)
    remove = ["limits", "concurrency", "remove", "-n", "other", "--task-queue=declared"]
    assert not run(node, *remove).stderr
    assert "creates this limit again" in run(node, *remove, "--by-fairness-key").stderr
    node.stop()
    lines = pathlib.Path(node.environment["EVERSPAN_AUDIT_FILE"]).read_text().splitlines()
    last = json.loads(lines[-1])
    assert last["rpc"].endswith("/RemoveConcurrencyLimit") and last["namespace"] == "other"
    node.start()
    assert [own.gate("a", **scope)["places"] for own in (changed, removed)] == [9, 3]


def test_a_limit_that_is_refused_after_the_start_is_counted(tmp_path: pathlib.Path) -> None:
    with process(tmp_path, tmp_path / "data") as own:
        Api(own.address, "default").call("SoftDeleteNamespace")
        own.environment = {
            "EVERSPAN_SEARCH_ATTRIBUTES_CREATE": "Note=Text",
            "EVERSPAN_CONCURRENCY_LIMITS_CREATE": "workflow-type=Order by-attribute=Note places=1",
        }
        own.restart()
        refused = "everspan_configuration_refusals_total 1"
        assert refused not in own.metrics()
        Api(own.address, "default").call("RestoreNamespace")
        until(lambda: refused in own.metrics(), own.tail)
        assert "must have the type Keyword or Int" in own.log.read_text()
