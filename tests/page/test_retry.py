"""Retries from the failed step: each preview is compared with what the new run then does."""

from __future__ import annotations

import contextlib
import html
import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any, Iterator

import pytest
import requests
from playwright.sync_api import Page, expect
from temporalio.api.workflowservice.v1 import SetWorkerDeploymentCurrentVersionRequest
from temporalio.client import (
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleSpec,
    WorkflowFailureError,
)
from temporalio.client import WorkflowExecutionStatus as Status
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker, WorkerDeploymentConfig

from codec_server import decrypt
from relay import relay
from shop import Shop
from steps import QUEUE, RAN, REPAIRED, Step, Steps, act
from support.harness import Process, admin_key_setting, process, run_everspan
from support.polling import retried_async, until
from tabs import field as form_field
from tabs import press

LIST = "/ui/default/workflows"
AGAIN, TWICE, KEPT = "Runs again", "Completed, but runs again", "Keeps its result"
FOLLOWED, FAILED = "Runs again only if the code gets there", "Stays failed"
ARRIVES, GOES_ON = "Is reapplied", "Continues"
SHIP = ["do", "ship", {"error": "address unknown"}]
HANGS = {"after": "never"}


def do(name: str, **options: Any) -> Step:
    return ["do", name, options]


def ship_after(other: str) -> Step:
    return do("ship", error="address unknown", after=other)


@dataclass
class Case:
    """A workflow that fails, and the preview of its retry. A child is named as its one activity."""

    steps: list[Step]
    preview: dict[str, list[str]]
    # What the preview says beside its steps.
    says: str = ""
    is_warned: bool = False
    # The step that the reader chooses, instead of the failed one.
    choice: str = ""
    # True if somebody retries it once before the repair.
    fails_twice: bool = False
    end: Status = Status.COMPLETED
    options: dict[str, Any] = field(default_factory=dict)


CASES = {
    "sequence": Case(
        [do("reserve"), ["sleep", 0.01, "pause"], ["child", "bill", [do("bill")]], SHIP],
        {AGAIN: ["ship"], KEPT: ["reserve", "timer pause", "child bill"]},
        "from ship?",
    ),
    "chosen": Case(
        [
            do("reserve"),
            do("charge"),
            ["sleep", 0.01, "pause"],
            ["child", "bill", [do("bill")]],
            SHIP,
        ],
        {AGAIN: ["timer pause", "ship"], TWICE: ["charge", "child bill"], KEPT: ["reserve"]},
        "from charge?",
        choice="charge",
    ),
    "last-task": Case(
        [SHIP],
        {FAILED: ["ship"]},
        "This keeps the failure of ship",
        is_warned=True,
        choice="The last workflow task",
        end=Status.FAILED,
    ),
    "child-fails": Case(
        [do("reserve"), ["child", "ship", [SHIP]]],
        {AGAIN: ["child ship"], KEPT: ["reserve"]},
        "from the beginning, which repeats",
        is_warned=True,
    ),
    "child-once": Case(
        [["child", "ship", [SHIP], "REJECT_DUPLICATE"]],
        {AGAIN: ["child ship"]},
        "rejects a second start",
        is_warned=True,
        end=Status.FAILED,
    ),
    "parallel": Case(
        [["beside", [ship_after("pack")], [do("charge"), do("pack", **HANGS)]]],
        {AGAIN: ["ship", "pack"], KEPT: ["charge"]},
        "repeats pack, which had begun and may have taken effect",
        is_warned=True,
    ),
    "fails-twice": Case(
        [do("charge"), SHIP],
        {AGAIN: ["ship"], KEPT: ["charge"]},
        fails_twice=True,
    ),
    "child-completed-beside": Case(
        [["beside", [ship_after("pack")], [["child", "bill", [do("bill")]], do("pack", **HANGS)]]],
        {AGAIN: ["ship", "pack"], KEPT: ["child bill"]},
        "ship runs with its old input and options",
        is_warned=True,
    ),
    "child-terminated-beside": Case(
        [["beside", [ship_after("bill")], [["child", "bill", [do("bill", **HANGS)]]]]],
        {AGAIN: ["ship", "child bill"]},
        "from the beginning, which repeats",
        is_warned=True,
    ),
    "child-terminated-earlier": Case(
        [
            [
                "beside",
                [["child", "bill", [do("bill", **HANGS)]]],
                [do("charge", after="bill"), SHIP],
            ]
        ],
        {AGAIN: ["child bill", "ship"], TWICE: ["charge"]},
        "goes back to the start of child",
        is_warned=True,
    ),
    "child-abandoned": Case(
        [
            [
                "beside",
                [["child", "bill", [do("bill"), ["receive", "approve"]], "ABANDON"]],
                [do("charge", after="bill"), SHIP],
            ]
        ],
        {AGAIN: ["ship"], GOES_ON: ["child bill"], KEPT: ["charge"]},
    ),
    "messages": Case(
        [
            ["catch", [SHIP]],
            ["receive", "approve"],
            ["receive", "amend"],
            ["throw", "same"],
        ],
        {AGAIN: ["ship"], ARRIVES: ["signal approve", "update amend"]},
    ),
    "fixed-input": Case(
        [do("charge"), ["miscall", "ship", {"after": "signal"}], ["receive", "approve"]],
        {AGAIN: ["ship"], ARRIVES: ["signal approve"], KEPT: ["charge"]},
    ),
    "compensated": Case(
        [do("charge"), ["catch", [SHIP]], ["if_caught", [do("refund")]], ["throw", "quoted"]],
        {AGAIN: ["ship"], FOLLOWED: ["refund"], KEPT: ["charge"]},
        "After the failure, the workflow ran refund",
        is_warned=True,
    ),
    "compensation-open": Case(
        [
            do("charge"),
            ["catch", [SHIP]],
            [
                "if_caught",
                [
                    [
                        "beside",
                        [do("refund", **HANGS)],
                        [["sleep", 0.01, "pause"], ["throw", "same"]],
                    ]
                ],
            ],
        ],
        {AGAIN: ["ship"], FOLLOWED: ["refund", "timer pause"], KEPT: ["charge"]},
        "After the failure, the workflow ran refund",
        is_warned=True,
    ),
    "local-in-one-task": Case(
        [["local", "charge"], ["local", "ship", {"error": "address unknown"}]],
        {AGAIN: ["ship"], TWICE: ["charge"]},
        "repeats steps that had completed: charge",
        is_warned=True,
    ),
    "unrelated-error": Case(
        [do("charge"), ["catch", [SHIP]], ["throw", "unrelated"]],
        {AGAIN: ["ship"], KEPT: ["charge"]},
        "The last one that failed is ship",
    ),
    "handled-earlier": Case(
        [["catch", [do("mail", error="no such box", always=True)]], SHIP],
        {AGAIN: ["ship"], FAILED: ["mail"]},
    ),
    "local": Case(
        [["local", "check"], do("charge"), ["local", "ship", {"error": "address unknown"}]],
        {AGAIN: ["ship"], KEPT: ["check", "charge"]},
    ),
    "own-code": Case([do("charge"), ["bug"]], {KEPT: ["charge"]}, "the workflow's own code did"),
    "timers": Case(
        [["beside", [["sleep", 12, "short"]], [["sleep", 3600, "long"]], [do("charge"), SHIP]]],
        {
            AGAIN: ["ship"],
            GOES_ON: ["timer long"],
            "Fires immediately": ["timer short"],
            KEPT: ["charge"],
        },
    ),
    "timed-out": Case(
        [do("ship", **HANGS)],
        {AGAIN: ["ship"]},
        "timeout counts from the retry",
        is_warned=True,
        options={"run_timeout": timedelta(seconds=12)},
    ),
}


def status(shop: Shop, workflow_id: str) -> Status | None:
    """Of the latest run."""
    return shop.do(shop.client.get_workflow_handle(workflow_id).describe()).status


def events(shop: Shop, workflow_id: str) -> list[Any]:
    return list(shop.do(shop.client.get_workflow_handle(workflow_id).fetch_history()).events)


def start(shop: Shop, workflow_id: str, steps: list[Step], **options: Any) -> None:
    options = {"task_queue": QUEUE} | options
    shop.do(shop.client.start_workflow(Steps.run, steps, id=workflow_id, **options))


def closed(shop: Shop, workflow_id: str) -> Status | None:
    until(lambda: status(shop, workflow_id) != Status.RUNNING, f"{workflow_id} closes")
    return status(shop, workflow_id)


def has_event(shop: Shop, workflow_id: str, kind: str) -> bool:
    return any(event.HasField(f"{kind}_event_attributes") for event in events(shop, workflow_id))


@pytest.fixture(scope="module")
def shop(shown: Process) -> Iterator[Shop]:
    """A worker of steps, with the workflows of all cases side by side."""
    own = Shop(shown.address, queue=QUEUE, workflows=[Steps], activities=[act])
    for name, case in CASES.items():
        start(own, name, case.steps, **case.options)
    yield own
    REPAIRED.update(RAN)
    own.close()


def retry(server: Process, *flags: str, code: int, answer: str = "") -> Any:
    done = run_everspan("workflow", "retry", "--address", server.address, *flags, input=answer)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def previewed(tab: Page, workflow_id: str) -> dict[str, list[str]]:
    """The steps of each line of a preview."""
    lines = (line.split(": ", 1) for line in tab.locator(".diff li").all_inner_texts())
    return {label: steps.replace(f"{workflow_id}/", "").split(", ") for label, steps in lines}


def since_reset(shop: Shop, workflow_id: str) -> list[str]:
    """The timers, children and messages that the latest run began or got after its reset."""
    found: list[str] = []
    for event in events(shop, workflow_id):
        kind = event.WhichOneof("attributes")
        attributes = getattr(event, kind)
        match kind.removesuffix("_event_attributes"):
            case "workflow_task_failed" if attributes.new_run_id:
                found.clear()
            case "timer_started":
                found.append("timer " + json.loads(decrypt(event.user_metadata.summary).data))
            case "start_child_workflow_execution_initiated":
                found.append("child " + attributes.workflow_id.split("/")[1])
            case "workflow_execution_signaled":
                found.append(f"signal {attributes.signal_name}")
            case "workflow_execution_update_admitted":
                found.append(f"update {attributes.request.input.name}")
    return found


@pytest.mark.parametrize("name", CASES)
def test_a_retry_does_what_its_preview_says(
    shown: Process, shop: Shop, tab: Page, name: str, codec: object
) -> None:
    case, handle = CASES[name], shop.client.get_workflow_handle(name)
    if name == "messages":
        until(lambda: has_event(shop, name, "activity_task_failed"), "the step fails")
        shop.do(handle.signal("approve"))
        shop.do(handle.execute_update("amend"))
    if name == "fixed-input":
        until(lambda: "ship" in RAN[name], "the step runs")
        shop.do(handle.signal("approve"))
        kind = "workflow_task_completed_event_attributes"
        until(lambda: events(shop, name)[-1].HasField(kind), "the code gets the signal")
        RAN[name].append("signal")
    assert closed(shop, name) in (Status.FAILED, Status.TIMED_OUT)
    if case.fails_twice:
        tab.goto(f"{LIST}/{name}/{run_id(shop, name)}/reset")
        press(tab, "Retry")
        expect(tab.locator("#facts")).to_contain_text("Reset of", timeout=30_000)
        assert closed(shop, name) == Status.FAILED
    tab.goto(f"{LIST}/{name}")
    expect(tab.locator("#head")).to_contain_text(re.compile("Failed|Timed out"))
    tab.locator(".button.main", has_text="Retry from the point of failure").click()
    if case.choice:
        option = form_field(tab, "Go back to").locator("option", has_text=case.choice).last
        with tab.expect_navigation():
            form_field(tab, "Go back to").select_option(option.get_attribute("value"))
    expect(tab.locator(".ask")).to_contain_text(case.says or "Retry")
    if name == "timers":
        until(lambda: tab.reload() and "Fires immediately" in previewed(tab, name), "a due timer")
    preview = previewed(tab, name)
    assert preview == case.preview
    assert (tab.locator(".ask .strip").count() > 0) == case.is_warned
    if not case.choice:
        # Only its message ties an error to a local activity.
        is_uncertain = name == "unrelated-error" or (name == "local" and codec is not None)
        is_skipped = case.is_warned or is_uncertain
        [entry] = json.loads(
            retry(shown, "-w", name, "--dry-run", "--json", code=int(is_skipped)).stdout
        )
        assert entry["eventId"] == int(fields_of(tab.content())["point"])

    before = len(RAN[name])
    REPAIRED.add(name)
    press(tab, "Retry")
    expect(tab.locator("#facts")).to_contain_text("Reset of", timeout=30_000)
    if name == "child-abandoned":
        shop.do(shop.client.get_workflow_handle(f"{name}/bill").signal("approve"))
    if name == "timers":
        until(lambda: has_event(shop, name, "timer_fired"), "the short timer fires")
        until(lambda: RAN[name][before:], "the step runs")
        assert status(shop, name) == Status.RUNNING
    else:
        assert closed(shop, name) == case.end
    began = since_reset(shop, name)
    ran = [step for step in RAN[name][before:] if f"child {step}" not in began]
    promised = [step for label in (AGAIN, TWICE, ARRIVES) for step in preview.get(label, [])]
    assert sorted(began + ran) == sorted(promised)


def test_a_run_that_no_worker_took(shop: Shop, tab: Page) -> None:
    """It has no completed task, and is offered to workers again."""
    start(shop, "untaken", [], task_queue="nobody", run_timeout=timedelta(seconds=1))
    assert closed(shop, "untaken") == Status.TIMED_OUT
    tab.goto(f"{LIST}/untaken")
    tab.get_by_role("link", name="Retry from the point of failure").click()
    press(tab, "Retry")
    expect(tab.locator("#facts")).to_contain_text("Reset of", timeout=30_000)


def test_ids_from_the_run_id_and_timers_from_zero(shown: Process, shop: Shop, tab: Page) -> None:
    for name, steps, words, code in [
        ("built-id", [["child_of_run", "k-{}"], SHIP], "contains the run ID", 1),
        ("id-of-go", [["child_of_run", "{}_5"], SHIP], "ship", 0),
        ("long-wait", [["beside", [["sleep", 3600]], [SHIP]]], "starts from zero", 0),
    ]:
        start(shop, name, steps)
        assert closed(shop, name) == Status.FAILED
        assert words in retry(shown, "-w", name, "--dry-run", code=code).stdout
        tab.goto(f"{LIST}/{name}/{run_id(shop, name)}/reset")
        expect(tab.locator(".ask")).to_contain_text(words)


def test_a_child_is_left_to_the_retry_of_its_parent(shown: Process, shop: Shop) -> None:
    """Its own retry would take the ID that the parent needs."""
    start(shop, "family", [["child", "ship", [SHIP]]])
    assert closed(shop, "family") == Status.FAILED
    REPAIRED.add("family")
    flags = ["-q", "WorkflowId STARTS_WITH 'family'", "--include-warned", "--yes", "--json"]
    entries = json.loads(retry(shown, *flags, code=1).stdout)
    statuses = {entry["workflowId"]: entry["status"] for entry in entries}
    assert statuses == {"family": "retried", "family/ship": "skipped"}
    assert closed(shop, "family") == Status.COMPLETED
    assert RAN["family"] == ["ship", "ship"]


def test_an_update_during_the_failed_step_arrives_during_it(shown: Process, shop: Shop) -> None:
    start(shop, "amended", [ship_after("update")])
    until(lambda: "ship" in RAN["amended"], "the step runs")
    shop.do(shop.client.get_workflow_handle("amended").execute_update("amend"))
    RAN["amended"].append("update")
    assert closed(shop, "amended") == Status.FAILED
    REPAIRED.add("amended")
    retry(shown, "-w", "amended", code=0)
    assert closed(shop, "amended") == Status.COMPLETED
    kinds = [event.WhichOneof("attributes") for event in events(shop, "amended")]
    accepted = kinds.index("workflow_execution_update_accepted_event_attributes")
    assert kinds.index("activity_task_scheduled_event_attributes") < accepted


def fields_of(page: str) -> dict[str, str]:
    """The hidden fields of a page's question."""
    hidden = re.findall(r'type="hidden" name="([\w-]+)" value="([^"]*)"', page.split("<main")[1])
    return {name: html.unescape(value) for name, value in hidden}


def run_id(shop: Shop, workflow_id: str) -> str:
    return shop.do(shop.client.get_workflow_handle(workflow_id).describe()).run_id


def test_a_form_that_comes_twice_or_late(shown: Process, shop: Shop) -> None:
    """It resets once, and never ends a run that the reader did not see."""
    reader = requests.Session()
    forms = {}
    for name in ("twice", "late"):
        start(shop, name, [SHIP, ["receive", "approve"]])
        closed(shop, name)
        url = f"http://{shown.http}{LIST}/{name}/{run_id(shop, name)}/reset"
        forms[name] = url, fields_of(reader.get(url, timeout=30).text)
        REPAIRED.add(name)
    first, second = (reader.post(*forms["twice"], timeout=30).url for _ in range(2))
    assert first == second and first.endswith(run_id(shop, "twice"))
    old = reader.get(forms["twice"][0].removesuffix("/reset"), timeout=30).text
    assert "continued in a new run" in old and "Retry from the point of failure" not in old

    start(shop, "late", [["receive", "approve"]])
    later = run_id(shop, "late")
    refused = reader.post(*forms["late"], timeout=30).text
    assert "Nothing has changed" in refused and "The reset terminates it" in refused
    assert (run_id(shop, "late"), status(shop, "late")) == (later, Status.RUNNING)


def test_a_preview_that_is_out_of_date(shown: Process, shop: Shop) -> None:
    """A step that completed after the preview is not repeated unseen."""
    steps = [do("reserve"), ["receive", "approve"], do("charge"), ["receive", "amend"]]
    start(shop, "stale", steps)

    def completed() -> int:
        kind = "activity_task_completed_event_attributes"
        return sum(event.HasField(kind) for event in events(shop, "stale"))

    until(lambda: completed() == 1, "the first step completes")
    reader, first = requests.Session(), run_id(shop, "stale")
    url = f"http://{shown.http}{LIST}/stale/{first}/reset"
    form = fields_of(reader.get(url, timeout=30).text)
    shop.do(shop.client.get_workflow_handle("stale").signal("approve"))
    until(lambda: completed() == 2, "the second step completes")
    refused = reader.post(url, form, timeout=30).text
    assert "More work has completed" in refused and TWICE in refused
    assert run_id(shop, "stale") == first
    reader.post(url, fields_of(refused), timeout=30)
    assert run_id(shop, "stale") != first


def test_warnings_of_what_a_retry_ignores(shown: Process, shop: Shop) -> None:
    """A later cancellation, a schedule's overlap policy, and the fix in a later version."""

    def preview(workflow_id: str) -> str:
        assert closed(shop, workflow_id) == Status.FAILED
        url = f"http://{shown.http}{LIST}/{workflow_id}/{run_id(shop, workflow_id)}/reset"
        return html.unescape(re.sub(r"<[^>]*>", "", requests.get(url, timeout=30).text))

    async def pinned() -> None:
        version = WorkerDeploymentVersion("shipping", "v1")
        config = WorkerDeploymentConfig(version, True, VersioningBehavior.PINNED)
        options = {"workflows": [Steps], "activities": [act], "deployment_config": config}
        runner = UnsandboxedWorkflowRunner()
        current = SetWorkerDeploymentCurrentVersionRequest(
            namespace="default", deployment_name="shipping", build_id="v1"
        )
        async with Worker(shop.client, task_queue="pinned", workflow_runner=runner, **options):
            set_current = shop.client.workflow_service.set_worker_deployment_current_version
            await retried_async(lambda: set_current(current), RPCError)
            with pytest.raises(WorkflowFailureError):
                await shop.client.execute_workflow(
                    Steps.run, [SHIP], id="pinned", task_queue="pinned"
                )

    start(shop, "plain", [SHIP])
    start(shop, "cancel-late", [["catch", [SHIP]], ["outlast_cancel"], ["throw", "same"]])
    until(lambda: has_event(shop, "cancel-late", "activity_task_failed"), "the step fails")
    shop.do(shop.client.get_workflow_handle("cancel-late").cancel())
    action = ScheduleActionStartWorkflow(Steps.run, [SHIP], id="nightly", task_queue=QUEUE)
    nightly = Schedule(action=action, spec=ScheduleSpec())
    schedule = shop.do(shop.client.create_schedule("nightly", nightly, trigger_immediately=True))
    until(lambda: shop.do(schedule.describe()).info.recent_actions, "the schedule starts a run")
    scheduled = shop.do(schedule.describe()).info.recent_actions[0].action.workflow_id
    shop.do(pinned())

    warnings = {
        "cancel-late": "The request to cancel came later",
        scheduled: "A schedule started it",
        "pinned": "It is pinned to version v1",
    }
    for workflow_id in ("plain", *warnings):
        text = preview(workflow_id)
        found = [owner for owner, words in warnings.items() if words in text]
        assert found == [workflow_id] * (workflow_id != "plain"), text


def test_compensated_runs_are_retried_together_from_a_chosen_step(shop: Shop, tab: Page) -> None:
    charge = do("charge", error="provider down")
    saga = [do("quote"), do("reserve"), ["catch", [charge]], ["if_caught", [do("release")]]]
    names = ["saga-1", "saga-2"]
    for name in names:
        start(shop, name, [*saga, ["throw", "same"]])
        closed(shop, name)
    tab.goto(f"{LIST}?query=saga-&state=failed")
    tab.get_by_role("link", name="Retry from the point of failure").click()
    expect(tab.locator("#warned li")).to_have_count(2)
    form_field(tab, "Go back to").select_option("reserve")
    expect(tab.get_by_role("heading", name="2 workflows from the first reserve")).to_be_visible()
    tab.go_back()
    expect(form_field(tab, "Go back to")).to_have_value("")
    tab.go_forward()
    expect(form_field(tab, "Go back to")).to_have_value("reserve")
    REPAIRED.update(names)
    press(tab, "Retry 2 workflows")
    assert [closed(shop, name) for name in names] == [Status.COMPLETED] * 2
    assert RAN["saga-1"] == ["quote", "reserve", "charge", "release", "reserve", "charge"]


def test_a_group_with_one_cause(shown: Process, shop: Shop, tab: Page, codec: object) -> None:
    """Each run goes back to its own step. Skipped runs say why, and the form is idempotent."""

    def fails(n: int) -> Step:
        return do("ship", error=f"no route for order {n}")

    plain = {"group-1": [fails(1)], 'group-<b>"2\n': [do("reserve"), do("charge"), fails(2)]}
    refunded = [["catch", [fails(5)]], ["if_caught", [do("refund")]], ["throw", "same"]]
    others = {"group-again": [fails(3)], "group-late": [fails(4)], "group-refunded": refunded}
    for name, steps in (plain | others | {"group-bug": [["bug"]]}).items():
        start(shop, name, steps)
    for name in [*plain, *others, "group-bug"]:
        closed(shop, name)
    start(shop, "group-again", [["receive", "approve"]])
    tab.goto(f"{LIST}?query=group-&state=failed")
    causes = tab.get_by_role("list", name="Causes").get_by_role("listitem")
    encoded = ["(encoded message). The messages may differ"] * 2
    refused, bug = encoded if codec else ["no route for order …", "the total is negative"]
    expect(causes).to_contain_text(
        [f"Steps failed in ship: Refused: {refused}4", f"Bug: {bug}1"],
        timeout=30_000,
    )
    expect(tab.locator("#failures")).to_contain_text("Not counted: 1 failed run")
    causes.first.get_by_role("link", name="Retry from the point of failure").click()
    expect(tab.get_by_role("heading", name="Retry 3 workflows from")).to_be_visible()
    expect(tab.locator(".diff").first).to_contain_text("Runs again: ship ×3")
    expect(tab.locator("#warned")).to_contain_text("group-refunded After the failure")
    form = fields_of(tab.content())

    start(shop, "group-late", [["receive", "approve"]])
    untouched = {name: run_id(shop, name) for name in [*others, "group-bug"]}
    REPAIRED.update([*plain, *others])
    press(tab, "Retry")
    expect(tab.get_by_role("heading", name="Retried 2 of 4 workflows")).to_be_visible()
    expect(tab.locator("#skipped li")).to_have_text(
        ["group-late Its workflow has a later run.", re.compile("group-refunded .* ran refund")]
    )
    assert [closed(shop, name) for name in plain] == [Status.COMPLETED] * 2
    assert [RAN[name] for name in plain] == [["ship"] * 2, ["reserve", "charge", "ship", "ship"]]
    untouched |= {name: run_id(shop, name) for name in plain}

    def send(namespace: str = "default", **more: str) -> str:
        url, cookies = (
            f"http://{shown.http}/ui/{namespace}/retry",
            {"everspan-form": form["form-token"]},
        )
        return requests.post(url, form | more, cookies=cookies, timeout=30).text

    again = send()
    assert "Retried 0 of 4" in again and again.count("It was retried already") == 2
    assert send("empty", include="on").count("It does not exist") == 4
    assert "Nothing has changed" in send(runs="[1]", include="on")
    assert {name: run_id(shop, name) for name in untouched} == untouched
    assert "Retried 1 of 4" in send(include="on")
    assert closed(shop, "group-refunded") == Status.COMPLETED


def test_the_command_retries_a_filter(shown: Process, shop: Shop, codec: object) -> None:
    """Like the page, it skips a run whose charge had begun, but not if that only waited."""
    programs = {
        "many-plain\x1b": [do("charge"), SHIP],
        "many-begun": [["beside", [ship_after("charge")], [do("charge", **HANGS)]]],
        "many-waited": [["beside", [SHIP], [["elsewhere", "charge", "nobody"]]]],
        "many-replaced": [SHIP],
        "many-completed": [],
    }
    for name, steps in programs.items():
        start(shop, name, steps)
        closed(shop, name)
    replaced = run_id(shop, "many-replaced")
    start(shop, "many-replaced", [["receive", "approve"]])
    REPAIRED.update(programs)
    before = {name: run_id(shop, name) for name in programs}

    def changed() -> list[str]:
        return [name for name in programs if run_id(shop, name) != before[name]]

    query = "WorkflowId STARTS_WITH 'many-' AND EverspanFailedStep = 'ship'"
    url = f"http://{shown.http}/ui/default/retry"
    [cause] = re.findall(r"cause=([\w-]+)", requests.get(url, {"query": query}, timeout=30).text)
    form = fields_of(requests.get(url, {"query": query, "cause": cause}, timeout=30).text)
    assert [run[0] for run in json.loads(form["warned"])] == ["many-begun"]

    for flags, words in [
        (["-q", query], "Retry 2 workflows, and skip 1, in the namespace default"),
        (["-q", query, "--dry-run", "-y"], "would retry 2 of 3"),
        (["-q", query, "--json"], "needs --yes"),
        (["-q", "Nonsense = 1", "-y"], "Nonsense"),
        (["-w", "many-completed"], "only if it failed"),
        (["-w", "many-replaced", "-r", replaced], "only the latest run"),
        (["-w", "many-begun", "-y"], "retried 0 of 1"),
    ]:
        assert words in retry(shown, *flags, code=1).stderr
    assert changed() == []

    said = retry(shown, "-q", query, code=1, answer="y\n").stdout
    message = "(encoded message)" if codec else "address unknown"
    assert rf"Retried many-plain\u{{1b}} at ship (Refused: {message})" in said
    assert "repeats activity charge, which had begun" in said
    assert changed() == ["many-plain\x1b", "many-waited"]
    assert closed(shop, "many-plain\x1b") == Status.COMPLETED
    assert RAN["many-plain\x1b"] == ["charge", "ship", "ship"]
    [entry] = json.loads(
        retry(shown, "-q", query, "-y", "--include-warned", "--json", code=0).stdout
    )
    assert (entry["status"], entry["newRunId"]) == ("retried", run_id(shop, "many-begun"))
    assert "nothing to retry" in retry(shown, "-q", query, code=0).stderr


def test_two_commands_at_once_report_one_retry(shown: Process, shop: Shop) -> None:
    start(shop, "raced", [SHIP])
    assert closed(shop, "raced") == Status.FAILED
    REPAIRED.add("raced")
    both = threading.Barrier(2, timeout=60)

    def in_step(rpc: str, _: bytes) -> None:
        if rpc == "DescribeWorkflowExecution":
            both.wait()

    with relay(shown.address, in_step) as address, ThreadPoolExecutor() as pool:
        words = ["workflow", "retry", "--address", address, "-w", "raced", "--json"]
        done = [pool.submit(run_everspan, *words) for _ in range(2)]
    statuses = [json.loads(one.result().stdout)[0]["status"] for one in done]
    assert sorted(statuses) == ["retried", "skipped"]
    assert (closed(shop, "raced"), RAN["raced"]) == (Status.COMPLETED, ["ship", "ship"])


def test_the_retry_of_an_imported_run(shown: Process, shop: Shop, tmp_path: Path) -> None:
    """It warns of an open activity. The new run's duration leaves out the years before it."""
    start(shop, "old", [["beside", [ship_after("charge")], [do("charge", **HANGS)]]])
    assert closed(shop, "old") == Status.FAILED
    file = tmp_path / "old.json"
    run_everspan("export", "--address", shown.address, "-w", "old", str(file))
    file.write_text(re.sub(r'("eventTime": ?")\d+', r"\g<1>2020", file.read_text()))
    REPAIRED.add("old")
    with process(tmp_path) as new:
        assert run_everspan("import", str(file), "--to", new.address).returncode == 0
        assert "repeats activity charge, which had begun" in retry(new, "-w", "old", code=1).stdout
        retry(new, "-w", "old", "--include-warned", code=0)
        worker = Shop(new.address, queue=QUEUE, workflows=[Steps], activities=[act])
        with contextlib.closing(worker):
            assert closed(worker, "old") == Status.COMPLETED
        page = requests.get(f"http://{new.http}{LIST}/old", timeout=30).text
    assert re.search(r" in [\d.]+\sm?s</p>", page)


def test_a_batch_reset_names_what_it_repeats(shop: Shop, tab: Page) -> None:
    names = ["bulk-<b>1", "bulk-<b>2"]
    start(shop, names[0], [do("replaced")])
    assert closed(shop, names[0]) == Status.COMPLETED
    for name in names:
        start(shop, name, [do("reserve"), do("charge", **HANGS)])
    until(lambda: all("charge" in RAN[name] for name in names))
    shop.do(shop.client.start_workflow("Steps", id="bulk-idle", task_queue="nobody"))
    tab.goto("/ui/default/batches/new?do=Reset&kind=workflows&query=WorkflowId STARTS_WITH 'bulk-'")
    expect(tab.locator(".diff li")).to_have_text([f"{AGAIN}: charge ×2", f"{KEPT}: reserve ×2"])
    expect(tab.locator(".ask .strip")).to_have_text(
        [
            re.compile("2 workflows, such as bulk-<b>.: The new run repeats charge, which had"),
            "1 workflow, such as bulk-idle: It has no workflow task to go back to.",
        ]
    )
    expect(tab.locator(".ask")).not_to_contain_text("covers only")
    for name in [*names, "bulk-idle"]:
        shop.do(shop.client.get_workflow_handle(name).terminate())


def test_a_reader_cannot_retry(tmp_path: Path) -> None:
    """The role `read` sees causes, but no button, and its forms change nothing."""
    admin = "an-admin-key-of-the-tests-0123456789"
    server = process(tmp_path)
    server.environment = admin_key_setting(tmp_path, admin)
    with server:
        root = f"http://{server.http}/ui/default"

        def enter(key: str) -> requests.Session:
            session = requests.Session()
            session.cookies.set("everspan-form", "t")
            session.post(f"http://{server.http}/ui/sign-in", {"form-token": "t", "key": key})
            return session

        writer = enter(admin)
        form = {"form-token": "t", "description": "reader", "role": "read", "namespace": "default"}
        [key] = set(re.findall(r"esk_\w{20,}", writer.post(f"{root}/keys/new", form).text))
        reader = enter(key)
        body = {
            "workflowType": {"name": "T"},
            "taskQueue": {"name": "q"},
            "workflowRunTimeout": "1s",
        }
        url = f"http://{server.http}/api/v1/namespaces/default/workflows/w"
        started = requests.post(url, json=body, headers={"authorization": f"Bearer {admin}"})
        page = f"{root}/workflows/w/{started.json()['runId']}"
        until(lambda: "cause=" in writer.get(f"{root}/retry").text, "the run times out")
        [cause] = re.findall(r"retry\?cause=([\w-]+)", writer.get(f"{root}/retry").text)
        group = fields_of(writer.get(f"{root}/retry?cause={cause}").text)
        single = fields_of(writer.get(f"{page}/reset").text)

        for url in (f"{root}/retry", page):
            seen = reader.get(url).text
            assert "timed out" in seen.lower() and "Retry from" not in seen
        assert reader.get(f"{root}/retry?cause={cause}").status_code == 403
        assert reader.post(f"{root}/retry", group).status_code == 403
        assert "needs the role write" in reader.post(f"{page}/reset", single).text
        assert "Retried 1 of 1" in writer.post(f"{root}/retry", group).text
