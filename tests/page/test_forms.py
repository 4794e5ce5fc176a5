"""Forms that arrive twice, updates that no worker takes, and a workflow like another."""

from __future__ import annotations

import html
import json
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest
import requests
from playwright.sync_api import Page, expect
from temporalio.common import SearchAttributeKey, SearchAttributePair, TypedSearchAttributes

from shop import Shop
from support.harness import Process
from support.newer_api import Api
from support.polling import until
from tabs import choose, field, press

LIST = "/ui/default/workflows"
PATIENCE = 30_000


def hidden_fields(page: requests.Response) -> dict[str, str]:
    hidden = re.findall(r'type="hidden" name="([\w-]+)" value="([^"]*)"', page.text)
    return {name: html.unescape(value) for name, value in hidden}


def twice(shown: Process, path: str, **typed: str) -> list[requests.Response]:
    """Loads a form, and sends it two times at once, as a browser without scripts may."""
    url = f"http://{shown.http}/ui/default/{path}"
    page = requests.get(url, timeout=30)
    form = hidden_fields(page) | typed
    with ThreadPoolExecutor() as pool:
        send = {"data": form, "cookies": page.cookies, "timeout": 30}
        return list(pool.map(lambda to: requests.post(to, **send), [url, url]))


def events(shop: Shop, workflow_id: str, kind: str) -> list[Any]:
    history = shop.do(shop.client.get_workflow_handle(workflow_id).fetch_history())
    name = f"workflow_execution_{kind}_event_attributes"
    return [getattr(event, name) for event in history.events if event.HasField(name)]


def test_a_form_that_arrives_twice_acts_once(shown: Process, shop: Shop) -> None:
    """The same content in a form that was loaded again acts again."""
    run = shop.start("twice")
    schedule = {"id": "twice", "type": "Payout", "queue": "q", "rules": "0 0 1 1 *"}
    assert all(one.url.endswith("/twice") for one in twice(shown, "add-schedule", **schedule))
    batch = "batches/new?do=Signal&kind=workflows&query=WorkflowType='Payout'"
    starts = set()
    for count in (1, 2):
        starts |= {one.url for one in twice(shown, "start", type="Payout", queue="q")}
        twice(shown, f"workflows/twice/{run}/signal", kind="signal", name="refund")
        twice(shown, f"workflows/twice/{run}/signal", kind="update", name="add", input="1")
        twice(shown, "schedules/twice/trigger", overlap="beside")
        done = [starts, events(shop, "twice", "signaled"), events(shop, "twice", "update_accepted")]
        assert [len(each) for each in done] == [count] * 3
        keys = twice(shown, "keys/new", namespace="default", role="read", description="twice")
        assert sorted("Copy this key" in one.text for one in keys) == [False, True]
    jobs = {one.url for one in twice(shown, batch, signal="pay", reason="a test")}
    assert len(jobs) == 1 and "/new" not in jobs.pop()
    handle = shop.client.get_schedule_handle("twice")
    until(lambda: shop.do(handle.describe()).info.num_actions >= 2, "the triggers start runs")
    assert shop.do(handle.describe()).info.num_actions == 2


def test_a_form_that_returns_with_an_error_is_the_same_form(shown: Process, shop: Shop) -> None:
    """An error may hide a success, so sending it again must repeat nothing."""
    run = shop.start("again")
    for path, typed, wrong in [
        ("start", {"type": "Again", "queue": "q"}, "type"),
        (f"workflows/again/{run}/signal", {"kind": "signal", "name": "refund"}, "name"),
    ]:
        with requests.Session() as browser:
            url = f"http://{shown.http}/ui/default/{path}"
            form = hidden_fields(browser.get(url, timeout=30)) | typed
            first = browser.post(url, form, timeout=30)
            refused = browser.post(url, form | {wrong: "x" * 2_000}, timeout=30)
            second = browser.post(url, hidden_fields(refused) | typed, timeout=30)
        assert first.url == second.url != refused.url == url
    assert len(events(shop, "again", "signaled")) == 1


@pytest.mark.encrypted
def test_a_double_click_and_the_way_back(shop: Shop, tab: Page) -> None:
    run = shop.start("clicked")
    posts: list[str] = []
    tab.on("request", lambda request: posts.append(request.method + request.url[-7:]))
    tab.goto(f"{LIST}/clicked/{run}/signal")
    for count in (1, 2):
        field(tab, "Name").fill("refund")
        field(tab, "Input, as JSON").fill("100")
        tab.get_by_role("button", name="Send").evaluate("it => { it.click(); it.click(); }")
        expect(tab.locator("#timeline")).to_contain_text("refund", timeout=PATIENCE)
        assert len(events(shop, "clicked", "signaled")) == posts.count("POST/signal") == count
        tab.go_back()


def test_a_suggested_name_chooses_its_kind(shop: Shop, tab: Page) -> None:
    run = shop.start("suggested")
    tab.goto(f"{LIST}/suggested/{run}/signal")
    expect(tab.locator("#names option").first).to_be_attached(timeout=PATIENCE)
    for name, kind in [("add", "update"), ("address_changed", "signal"), ("add", "update")]:
        field(tab, "Name").fill(name)
        expect(tab.locator("#kind")).to_have_value(kind)
    field(tab, "Input, as JSON").fill("41")
    press(tab, "Send")
    expect(tab.locator("pre.data")).to_have_text("42", timeout=PATIENCE)
    assert not events(shop, "suggested", "signaled")


def test_forms_suggest_the_handlers_of_a_slow_worker(shown: Process, tab: Page) -> None:
    api = Api(shown.address)
    run = api.start("slow").run_id
    api.respond(api.poll("Workflow", "slow"))
    lists = {"signalDefinitions": [{"name": "signal"}], "queryDefinitions": [{"name": "query"}]}
    payload = {"metadata": {"encoding": b"json/plain"}}
    payload["data"] = json.dumps({"definition": lists}).encode()
    for form in ("signal", "query"):
        # No worker polls until the form is shown.
        tab.goto(f"{LIST}/slow/{run}/{form}")
        expect(tab.locator("#names option")).to_have_count(0)
        api.call(
            "RespondQueryTaskCompleted",
            task_token=api.poll("Workflow", "slow").task_token,
            completed_type="QUERY_RESULT_TYPE_ANSWERED",
            query_result={"payloads": [payload]},
        )
        expect(tab.locator("#names option")).to_have_attribute("value", form)


def test_an_update_without_a_worker_is_not_promised(shown: Process, shop: Shop, tab: Page) -> None:
    """Its form can be sent again, and it runs once."""
    handle = shop.do(shop.client.start_workflow("Order", {}, id="late", task_queue="late"))
    tab.goto(f"{LIST}/late/{handle.result_run_id}/signal")
    tab.locator("#kind").select_option("update")
    field(tab, "Name").fill("add")
    field(tab, "Input, as JSON").fill("41")
    press(tab, "Send")
    expect(tab.get_by_role("alert")).to_contain_text("it is not stored", timeout=PATIENCE)
    late = Shop(shown.address, queue="late")
    try:
        press(tab, "Send")
        expect(tab.locator("pre.data")).to_have_text("42", timeout=PATIENCE)
        assert len(events(shop, "late", "update_accepted")) == 1
    finally:
        late.close()


@pytest.mark.encrypted
def test_another_like_it(shop: Shop, tab: Page) -> None:
    """It starts with the same bytes, even with an input that nobody could type."""
    customer = SearchAttributePair(SearchAttributeKey.for_keyword("EverspanKeyword"), "c-7")
    options = {
        "args": [b"\x00\xff", {"order": 7}],
        "memo": {"note": "wrap as a gift"},
        "search_attributes": TypedSearchAttributes([customer]),
        "run_timeout": timedelta(hours=3),
    }
    shop.do(shop.client.start_workflow("Any", id="original", task_queue="nobody", **options))
    for name in ("copy", "bare"):
        tab.goto(f"{LIST}/original")
        choose(tab, "Start a similar workflow")
        expect(tab.locator(".ask dd")).to_have_text(["c-7", "wrap as a gift"])
        field(tab, "Workflow ID").fill(name)
        if name == "bare":
            field(tab, "Start without these").check()
            tab.locator("textarea").fill('"changed"')
        press(tab, "Start")
        expect(tab.get_by_role("heading", name=name)).to_be_visible()
    expect(tab.locator("#facts")).to_contain_text('"changed"')
    [original], [copy], [bare] = (events(shop, n, "started") for n in ("original", "copy", "bare"))
    for part in ("input", "memo", "search_attributes", "workflow_run_timeout"):
        assert getattr(copy, part) == getattr(original, part) != getattr(bare, part), part
