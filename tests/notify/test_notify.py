"""`everspan notify` on one node: events, signatures, Slack, bad receivers, roles and bad input."""

from __future__ import annotations

import base64
import json
import pathlib
import re
import ssl
import time
import urllib.parse
import uuid
from collections.abc import Iterator
from datetime import timedelta
from email.utils import formatdate
from typing import Any

import pytest
import requests
from debounced import Debounced
from identity import Proxy
from standardwebhooks import Webhook, WebhookVerificationError
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy, WorkflowIDConflictPolicy
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from notified import PAYLOAD, Order, charge, notify, numbered, orders, subscribe, waiting
from support.certificates import Authority
from support.harness import Process, admin_key_setting, process, run_everspan
from support.polling import becomes, until
from support.receivers import ALLOW_LOOPBACK, TOKEN, Receiver
from support.rpcs import register_namespace
from support.timing import sized

pytestmark = pytest.mark.everspan


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    folder = tmp_path_factory.mktemp("notify")
    own = process(folder, folder / "data")
    own.environment = ALLOW_LOOPBACK | {
        "EVERSPAN_SHARDS_COUNT": "4",
        "EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "0",
    }
    with own:
        yield own


@pytest.fixture
async def shop(node: Process) -> str:
    """A new namespace."""
    await register_namespace(await Client.connect(node.address), name := uuid.uuid4().hex)
    return name


async def test_closes_arrive_signed(node: Process, shop: str, tmp_path: pathlib.Path) -> None:
    with Receiver() as every, Receiver() as some:
        subscribe(node.address, every, "-n", shop, "--on", "failed,timed-out,completed")
        query = "WorkflowId STARTS_WITH 'vip' AND EverspanFailedStep = 'charge'"
        subscribe(node.address, some, "-n", shop, "--on=failed", "--name=vip", "-q", query)
        # Neither another namespace's run nor its imported copy is an event.
        await orders(node.address, ["vip-elsewhere"])
        file = tmp_path / "run.json"
        for words in (
            ["export", "--address", node.address, "-w", "vip-elsewhere", file],
            ["import", file, "--to", node.address, "-n", shop],
        ):
            run_everspan(*words).check_returncode()
        client, soon = await Client.connect(node.address, namespace=shop), timedelta(seconds=0.1)
        await client.start_workflow("Late", id="late", task_queue="none", execution_timeout=soon)
        await orders(node.address, ["vip-paid"], "", shop)
        await orders(node.address, ["..", "vip/ü 1"], namespace=shop)
        becomes(lambda: every.workflows("timed_out"), ["late"])
        becomes(lambda: waiting(node.address, "-n", shop), 0)

    assert (every.workflows(), every.workflows("completed")) == (["..", "vip/ü 1"], ["vip-paid"])
    assert some.workflows() == ["vip/ü 1"] and (len(every.requests), len(some.requests)) == (4, 1)
    for data in every.events("workflow.failed"):
        failure = [data["failure"][field] for field in ("step", "error_type", "message")]
        assert failure == ["charge", "Declined", "no funds"]
        assert (data["namespace"], data["workflow_type"]) == (shop, "Order")
        assert "no funds" in requests.get(data["url"], timeout=30).text
    encoded = base64.b64encode(json.dumps(PAYLOAD).encode()).decode()
    assert not any(PAYLOAD in one.body or encoded in one.body for one in every.requests)
    with pytest.raises(WebhookVerificationError):
        Webhook(some.secret).verify(every.requests[0].body, every.requests[0].headers)
    [last] = until(lambda: notify(node.address, "deliveries", "vip", "-n", shop))
    assert (last["id"], last["outcome"]) == (some.requests[0].headers["webhook-id"], "HTTP 200 OK")


async def test_a_replaced_run_is_no_failure(node: Process, shop: str) -> None:
    app = Debounced(node, await Client.connect(node.address, namespace=shop))
    await app.limit()
    with Receiver() as receiver:
        subscribe(node.address, receiver, "-n", shop, "--on", "failed,timed-out,completed")
        older, newer = await app.delay("older"), await app.delay("newer")
        assert await app.successor(older) == "newer"
        async with app.worker():
            await app.finish(newer)
        becomes(lambda: receiver.workflows("completed"), ["newer"])
        becomes(lambda: waiting(node.address, "-n", shop), 0)
    assert not any(older.result_run_id in one.body for one in receiver.requests)
    closed = rf'everspan_closed_workflows_total{{namespace="{shop}",status="(\w+)"'
    becomes(lambda: sorted(re.findall(closed, node.metrics())), ["Completed", "Terminated"])
    assert not re.search(f"everspan_workflow_failures_total.*{shop}", node.metrics())


async def test_slack_message_has_the_namespaces_links(node: Process, shop: str) -> None:
    links = [
        "--link=logs=https://logs.example/?q={workflow_id}|json",
        "--link=attempt=https://logs.example/{activity_id}",
    ]
    run_everspan("namespace", "update", shop, *links, "--address", node.address).check_returncode()
    with Receiver() as receiver:
        subscribe(node.address, receiver, "-n", shop, "--on=failed", "--format=slack")
        await orders(node.address, ["a|b>c"], namespace=shop)
        [text] = until(receiver.texts)
    assert text.endswith(") · <https://logs.example/?q=a%7Cb%3Ec%7Cjson|logs>")


async def test_slack_gets_a_cause_once(node: Process, shop: str) -> None:
    count, error = sized(12, 412), "<!channel> @here `<@U1>` & <http://127.0.0.1|pay>"
    with Receiver() as slack:
        # It takes the first message that has all runs, however long they need.
        slack.answer = lambda body: 200 if f"{count} runs" in body else 503
        subscribe(node.address, slack, "-n", shop, "--on=failed", "--format=slack")
        await orders(node.address, numbered("order", count), error, shop)
        [text] = until(slack.texts, timeout=120)
        assert text.startswith(f"{count} runs of Order failed in charge: `Declined: &lt;!channel")
        assert text.count("<") == 1 and text.count("`") == 2 and not re.search(r"@\w", text)
        [link] = re.findall(r"<(.*)\|", text)
        assert "/workflows/order-0" in requests.get(link, timeout=30).text
        client = await Client.connect(node.address, namespace=shop)
        query = urllib.parse.unquote(link.partition("query=")[2])
        assert (await client.count_workflows(query)).count == count

        slack.recover()
        await orders(node.address, ["same"], error, shop)
        await orders(node.address, ["other"], "expired", shop)
        [text] = until(lambda: slack.texts()[1:])
        assert re.fullmatch(r"1 run of Order failed in charge: `Declined: expired` .*", text)
        becomes(lambda: waiting(node.address, "-n", shop), 1)
        if sized(False, True):
            assert "/workflows/same/" in until(lambda: slack.texts()[2:], timeout=120)[0]
        notify(node.address, "remove", "slack", "-n", shop)


async def time_out(node: Process, shop: str, types: list[str]) -> None:
    client, soon = await Client.connect(node.address, namespace=shop), timedelta(seconds=0.1)
    for n, name in enumerate(types):
        await client.start_workflow(name, id=f"late-{n}", task_queue="none", execution_timeout=soon)


async def test_a_chat_message_is_bounded_and_links_to_the_rest(node: Process, shop: str) -> None:
    def events_in(text: str) -> int:
        return sum(map(int, re.findall(r"(\d+) (?:run of|more event)", text)))

    with Receiver() as chat:
        chat.answer = lambda body: 200 if events_in(body) == 11 else 503
        subscribe(node.address, chat, "-n", shop, "--on=timed-out", "--format=slack")
        await time_out(node, shop, [name + "&😀" * 100 for name in numbered("Late", 11)])
        [text] = until(chat.texts)
    assert text.startswith("1 run of Late-0000") and len(text.encode("utf-16-le")) // 2 <= 2_000
    [link] = re.findall(r"And \d+ more events with \d+ other causes \(<(.*)\|", text)
    assert "Late-0010" in requests.get(link, timeout=30).text


async def test_a_rejected_line_is_dropped_alone(node: Process, shop: str) -> None:
    with Receiver() as chat:
        chat.answer = lambda body: 400 if "Poison" in body else 200
        subscribe(node.address, chat, "-n", shop, "--on=timed-out", "--format=slack")
        await time_out(node, shop, ["Before", "Poison", "Then"])
        wanted = ["of Before", "of Then", "dropped 1 event"]
        until(lambda: all(words in "".join(chat.texts()) for words in wanted))
        becomes(lambda: waiting(node.address, "-n", shop), 0)


async def test_retried_runs_are_marked_and_stay_out_of_chats(node: Process, shop: str) -> None:
    client = await Client.connect(node.address, namespace=shop)
    runner = UnsandboxedWorkflowRunner()
    options: dict[str, Any] = {
        "retry_policy": RetryPolicy(timedelta(milliseconds=1), maximum_attempts=3)
    }
    with Receiver() as hook, Receiver() as chat:
        subscribe(node.address, hook, "-n", shop, "--on=failed,timed-out")
        subscribe(node.address, chat, "-n", shop, "--on=failed,timed-out", "--format=slack")
        await client.start_workflow(
            "Late", id="late", task_queue="none", run_timeout=timedelta(seconds=0.1), **options
        )
        async with Worker(
            client, task_queue="q", workflows=[Order], activities=[charge], workflow_runner=runner
        ):
            with pytest.raises(WorkflowFailureError):
                await client.execute_workflow(
                    Order.run, args=["no funds", PAYLOAD], id="order", task_queue="q", **options
                )
        becomes(lambda: hook.workflows("timed_out"), ["late"] * 3)
        becomes(lambda: waiting(node.address, "-n", shop), 0)
    for kind in ("workflow.failed", "workflow.timed_out"):
        runs = hook.events(kind)
        last = (await client.get_workflow_handle(runs[0]["workflow_id"]).describe()).run_id
        assert len(runs) == 3 and [r["run_id"] for r in runs if not r["will_retry"]] == [last]
        assert [r["run_id"] for r in runs if r["run_id"] in "".join(chat.texts())] == [last]


async def test_only_a_termination_for_a_limit_is_a_failure(tmp_path: pathlib.Path) -> None:
    own = process(tmp_path)
    own.environment = ALLOW_LOOPBACK | {"EVERSPAN_LIMITS_HISTORY_EVENTS_MAX": "16"}
    with Receiver() as hook, Receiver() as chat, own:
        chat.answer = lambda body: 200 if "2 runs" in body else 503
        subscribe(own.address, hook, "--on=failed")
        subscribe(own.address, chat, "--on=failed", "--format=slack")
        client = await Client.connect(own.address)
        replace = WorkflowIDConflictPolicy.TERMINATE_EXISTING
        for _ in range(2):
            run = await client.start_workflow(
                "Other", id="other", task_queue="none", id_conflict_policy=replace
            )
        await run.terminate(reason="Workflow history count exceeds limit.")
        for name in ("a", "b"):
            run = await client.start_workflow("Account", id=name, task_queue="none")
            with pytest.raises(RPCError):
                for _ in range(20):
                    await run.signal("deposit")
        [text] = until(chat.texts)
        becomes(lambda: waiting(own.address), 0)
        assert hook.workflows() == ["a", "b"]
        assert hook.events("workflow.failed")[0]["failure"]["error_type"] == "WorkflowLimitExceeded"
        assert re.match("2 runs of Account terminated by the server: .*count exceeds limit", text)
        [query] = re.findall(r"query=(.*)\|", text)
        assert (await client.count_workflows(urllib.parse.unquote(query))).count == 2


async def test_410_disables_a_subscription_until_a_test_succeeds(node: Process, shop: str) -> None:
    def pause_reason() -> str:
        listed = notify(node.address, "list", "-n", shop)
        return "".join(one["pause_reason"] for one in listed)

    with Receiver(410) as gone, Receiver(400) as retried:
        subscribe(node.address, gone, "-n", shop, "--on=timed-out")
        subscribe(node.address, retried, "-n", shop, "--on=timed-out", "--name=retried")
        await time_out(node, shop, ["Late"])
        until(lambda: "410 Gone" in pause_reason())
        requests_before = len(gone.requests)
        until(lambda: len(retried.requests) >= 3, timeout=120)
        assert len(gone.requests) == requests_before
        notify(node.address, "remove", "retried", "-n", shop)
        node.restart()
        until(lambda: "410 Gone" in pause_reason())
        gone.recover()
        until(lambda: notify(node.address, "test", "webhook", "-n", shop) and not pause_reason())
        becomes(lambda: gone.workflows("timed_out"), ["late-0"])


async def test_retry_after_may_be_a_date(node: Process, shop: str) -> None:
    with Receiver() as busy:
        busy.answer = lambda _: 200 if busy.requests else 429
        busy.response_headers = lambda: {"Retry-After": formatdate(time.time() + 4, usegmt=True)}
        subscribe(node.address, busy, "-n", shop, "--on=timed-out")
        await time_out(node, shop, ["Late"])
        becomes(lambda: busy.workflows("timed_out"), ["late-0"])
    assert busy.requests[1].time - busy.requests[0].time >= 4


async def test_overdue_runs_are_an_event(node: Process, shop: str) -> None:
    flags = ("-n", shop, "--address", node.address, "--expected-duration=Slow=1s")
    run_everspan("namespace", "update", *flags).check_returncode()
    client = await Client.connect(node.address, namespace=shop)
    with Receiver() as receiver:
        subscribe(node.address, receiver, "-n", shop)
        await client.start_workflow("Slow", id="slow", task_queue="slow")
        [event] = until(
            lambda: [one for one in receiver.events("workflow.stuck") if one["cause"] == "overdue"]
        )
    assert (event["subject"], event["count"]) == ("Slow", 1)


async def test_a_stuck_cause_is_one_event_through_a_restart(node: Process, shop: str) -> None:
    async def start(workflow_type: str, queue: str) -> None:
        client = await Client.connect(node.address, namespace=shop)
        await client.start_workflow(workflow_type, id=str(uuid.uuid4()), task_queue=queue)

    def causes(receiver: Receiver) -> list[tuple[str, str, int]]:
        events = receiver.events("workflow.stuck")
        return sorted((data["cause"], data["subject"], data["count"]) for data in events)

    for workflow_type, queue in [("Order", "mail"), ("Refund", "mail"), ("Refund", "bank")]:
        await start(workflow_type, queue)
    with Receiver() as every, Receiver() as some:
        subscribe(node.address, every, "-n", shop)
        subscribe(node.address, some, "-n", shop, "--name=orders", "-q", "WorkflowType = 'Order'")
        first, new = [("no_worker", "bank", 1), ("no_worker", "mail", 2)], ("no_worker", "video", 1)
        becomes(lambda: causes(every), first)
        until(lambda: causes(some))
        node.restart()
        await start("Order", "video")
        until(lambda: new in causes(every) and new in causes(some))
        becomes(lambda: waiting(node.address, "-n", shop), 0)
    assert (causes(every), causes(some)) == ([*first, new], [("no_worker", "mail", 1), new])


async def test_stopped_schedule_is_reported_but_a_pause_is_not(node: Process, shop: str) -> None:
    def run(*words: str) -> None:
        done = run_everspan(*words, "--address", node.address, "-n", shop)
        assert done.returncode == 0, done.stderr

    def causes() -> list[tuple[str, str]]:
        return [(data["cause"], data["subject"]) for data in receiver.events("workflow.stuck")]

    with Receiver() as receiver:
        subscribe(node.address, receiver, "-n", shop, "--on=stuck")
        run("pause", "--workflow-type", "Invoices")
        flags = ("--pause-on-failure", "--type", "Invoices", "-t", "q", "--run-timeout", "1s")
        run("schedule", "create", "-s", "billing", "--interval", "1s", *flags)
        becomes(causes, [("schedule_stopped", "billing")])


async def test_a_dead_receiver_stalls_nothing_and_learns_of_its_gap(tmp_path: pathlib.Path) -> None:
    own = process(tmp_path, arguments=["--namespace", "other"])
    own.environment = ALLOW_LOOPBACK | {
        "EVERSPAN_SHARDS_COUNT": "1",
        "EVERSPAN_NOTIFICATIONS_BACKLOG_MAX": "20",
    }
    with Receiver(None) as dead, Receiver() as picky, own:
        picky.answer = lambda body: 500 if "poison" in body else 200
        subscribe(own.address, dead)
        subscribe(own.address, picky, "-n", "other")
        await orders(own.address, numbered("order", 27))
        until(lambda: dead.requests)
        # More than one round of requests fails for ever, ahead of the good event.
        await orders(own.address, numbered("poison", 17), namespace="other")
        await orders(own.address, ["good"], namespace="other")
        becomes(picky.workflows, ["good"])
        [listed] = notify(own.address, "list")
        assert (listed["waiting"], listed["dropped"]) == (20, 7)

        dead.recover()
        becomes(lambda: waiting(own.address), 0)
        [gap] = dead.events("notification.gap")
        assert (gap["count"], len(set(dead.workflows())), len(dead.workflows())) == (7, 20, 20)
        assert 'everspan_notifications_total{outcome="dropped"} 7' in own.metrics()
        notify(own.address, "remove", "webhook", "-n", "other")
        subscribe(own.address, picky, "-n", "other")
        assert waiting(own.address, "-n", "other") == 0
    log = own.log.read_text()
    assert "a receiver does not accept notifications" in log and TOKEN not in log


def test_roles_credentials_and_bad_input(tmp_path: pathlib.Path) -> None:
    own, root, shown = process(tmp_path, arguments=["--namespace", "other"]), "k" * 40, []

    def run(key: str, *words: str, **options: str) -> tuple[int, str]:
        node = ["--address", own.address, "--tls=false", "--api-key", key]
        done = run_everspan(*words, *node, **options)
        shown.append(done.stdout + done.stderr)
        return done.returncode, (done.stderr if done.returncode else done.stdout).strip()

    with Receiver() as receiver, Receiver() as unlisted:
        own.environment = admin_key_setting(tmp_path, root) | {
            "EVERSPAN_NEXUS_ALLOWED_ADDRESSES": receiver.origin,
            "EVERSPAN_AUDIT_FILE": str(tmp_path / "audit.log"),
        }
        with own:
            url = receiver.url.replace("//", f"//me:{TOKEN}@")
            _, receiver.secret = run(root, "notify", "add", "-", input=f"{url}\n")
            shown.clear()
            assert run(root, "notify", "test", "webhook")[1].startswith("HTTP 200 OK")
            assert len(receiver.events("notification.test")) == 1

            calls = [["add", url], ["list"], ["test", "webhook"], ["remove", "webhook"]]
            for role in ("read", "write", "admin"):
                _, key = run(root, "keys", "create", "--role", role, "-n", "other")
                assert all("unauthorized" in run(key, "notify", *call)[1] for call in calls)
                codes = [run(key, "notify", *call, "-n", "other")[0] for call in calls]
                assert codes == ([0] * 4 if role == "admin" else [1, 0, 1, 1])
            assert run(key, "notify", "list", "--json", "-n", "other") == (0, "[]")
            for verb in ("test", "deliveries", "remove"):
                assert "no subscription" in run(key, "notify", verb, "webhook", "-n", "other")[1]

            for flags, words in [
                ([unlisted.url], f'add "{unlisted.origin}" to nexus.allowed_addresses'),
                ([TOKEN], "must be like"),
                ([url.replace("http", "ftp")], "must be like"),
                ([url + "x" * 3_000], "longer than"),
                ([url], "exists"),
                ([url, "--on", "failed,sad"], "failed, timed-out, stuck, completed"),
                ([url, "--on="], "one or more"),
                ([url, "--format=mail"], "webhook or slack"),
                ([url, "--name=a/b"], "letters"),
                ([url, "-q", "Nothing = 1"], "Nothing"),
                ([url, "-q", "CloseTime > NOW()"], "NOW()"),
                ([url, "-q", "EverspanFailedStep = 'charge'"], "never matches a stuck"),
                ([url, "-q", "ExecutionStatus = 'Running'"], "never matches a failed"),
                ([url, "-q", "EverspanFailedStep = 'charge' OR CloseTime IS NULL"], "exists"),
                ([url, "-q", "GROUP BY ExecutionStatus"], "GROUP BY"),
            ]:
                code, message = run(root, "notify", "add", *flags)
                assert code == 1 and words in message, flags
            more = ["notify", "add", url, "-q", "EverspanInt > 1"]
            assert [run(root, *more, f"--name={n}")[0] for n in range(10)] == [0] * 9 + [1]

            receiver.answer = lambda _: 404
            assert run(root, "notify", "test", "webhook")[0] == 1
            for words in (["list"], ["list", "--json"], ["deliveries", "webhook"]):
                assert "HTTP 404 Not Found" in run(root, "notify", *words)[1]
    audit = (tmp_path / "audit.log").read_text()
    assert all(f"{verb}Subscription" in audit for verb in ("Add", "Test", "Remove"))
    everything = "".join([*shown, audit, own.log.read_text()])
    assert TOKEN not in everything and receiver.secret not in everything and not unlisted.requests


async def test_only_a_trusted_https_receiver_gets_events(tmp_path: pathlib.Path) -> None:
    def receiver_of(authority: str) -> Receiver:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*Authority(tmp_path / authority).issue("receiver"))
        return Receiver(tls=tls)

    own = process(tmp_path)
    own.environment = {
        "EVERSPAN_NEXUS_ALLOWED_ADDRESSES": "https://127.0.0.1:*",
        "SSL_CERT_FILE": str(tmp_path / "known/ca.pem"),
    }
    with receiver_of("known") as trusted, receiver_of("other") as unknown, own:
        subscribe(own.address, trusted)
        subscribe(own.address, unknown, "--name=unknown")
        await orders(own.address, ["order"])
        becomes(trusted.workflows, ["order"])
        done = run_everspan("notify", "test", "unknown", "--address", own.address)
        assert done.returncode == 1 and "certificate" in done.stdout + done.stderr
        assert not unknown.requests


def test_a_receiver_is_reached_through_https_proxy(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("https_proxy", "all_proxy", "no_proxy"):
        monkeypatch.delenv(variable, raising=False)
        monkeypatch.delenv(variable.upper(), raising=False)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    authority, name = Authority(tmp_path / "authority"), "hooks.localhost"
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.issue(name, names=(name,)))
    with Receiver(tls=tls) as receiver, Proxy(receiver.server_port) as proxy:
        own, target = process(tmp_path), f"{name}:{receiver.server_port}"
        own.environment = {
            "EVERSPAN_NEXUS_ALLOWED_ADDRESSES": target,
            "HTTPS_PROXY": proxy.address,
            "SSL_CERT_FILE": str(authority.certificate),
        }
        receiver.url = f"https://{target}/{TOKEN}"
        try:
            with own:
                subscribe(own.address, receiver)
                notify(own.address, "test", "webhook")
        finally:
            proxy.shutdown()
    assert proxy.asked == [f"CONNECT {target} HTTP/1.1"]
    assert len(receiver.events("notification.test")) == 1
