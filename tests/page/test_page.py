"""The web page, as people use it: each page is opened, and each action done once."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest
import requests
from playwright.sync_api import Browser, Page, expect

from orders import QUEUE
from shop import Shop
from support.harness import Process, admin_key_setting, process
from support.page.inputs import HOSTILE, PHONE, menu, new
from tabs import field

LIST = "/ui/default/workflows"
HOUR = timedelta(hours=1)


def address(order: str, page: str = "") -> str:
    """Of a workflow's page."""
    return f"{LIST}/{order}{page}"


def state(tab: Page, label: str) -> None:
    """Waits until an execution is shown in a state."""
    expect(tab.locator("h1 [role=img]")).to_have_attribute("aria-label", label, timeout=30_000)


def test_the_first_address(shown: Process, shop: Shop, tab: Page) -> None:
    """Browsers get the page, and programs what they always got."""
    shop.start(new("first"))
    tab.goto("/")
    assert tab.url.endswith(LIST)
    expect(tab.get_by_role("heading", name="Executions")).to_be_visible()
    for accept in ("application/json", "*/*"):
        answer = requests.get(f"http://{shown.http}/", headers={"accept": accept}, timeout=10)
        assert answer.status_code == 404
        assert answer.json() == {"code": 5, "message": "Not Found"}


def test_a_first_workflow_in_an_empty_namespace(shown: Process, tab: Page, tmp_path: Path) -> None:
    """The program that the page shows works as it is, and the page follows."""
    tab.goto("/ui/empty/workflows")
    expect(tab.get_by_role("heading", name="No workflows yet")).to_be_visible()
    for language in ("Go", "Java", ".NET", "Ruby", "TypeScript", "Python"):
        tab.get_by_role("link", name=language, exact=True).click()
        expect(tab.locator(".steps")).to_contain_text("empty")
    program = tab.locator("pre", has_text="import asyncio").inner_text()
    assert shown.address in program
    (tmp_path / "hello.py").write_text(program)
    done = subprocess.run(
        [sys.executable, tmp_path / "hello.py"], capture_output=True, text=True, timeout=60
    )
    assert done.stdout == "Hello, world!\n", done.stderr
    expect(tab.get_by_role("link", name="hello-1")).to_be_visible(timeout=15_000)


def test_the_list_follows_and_filters(shop: Shop, tab: Page) -> None:
    """States, names and filters find what is there; what is new does not push the rest."""
    waits, fails = new("waits"), new("fails")
    shop.start(waits, {"sleeps": "cooling-off"})
    shop.start(fails, {"fails": True})
    tab.goto(LIST)
    row = tab.get_by_role("row", name=waits)
    expect(row).to_contain_text("Timer cooling-off, 59 min left", timeout=30_000)
    tab.get_by_role("link", name=re.compile("^Failed")).first.click()
    failed = tab.get_by_role("row", name=fails)
    expect(failed).to_contain_text("AmountError: refund exceeds the payment", timeout=30_000)
    expect(tab.get_by_role("row", name=waits)).to_have_count(0)

    tab.goto(LIST)
    shop.start(new("later"))
    expect(tab.locator("#newer")).to_contain_text("1 newer", timeout=30_000)
    tab.keyboard.press("/")
    tab.keyboard.type(waits[:-2])
    tab.keyboard.press("Enter")
    expect(tab.get_by_role("heading", name="Search results")).to_be_visible()
    expect(tab.locator("tbody tr")).to_have_count(1)
    tab.keyboard.press("j")
    tab.keyboard.press("Enter")
    expect(tab.get_by_role("heading", name=waits)).to_be_visible()

    tab.goto(f"{LIST}?query=Nonsense+%3D+1")
    expect(tab.locator("#wrong")).to_contain_text("Nonsense")
    tab.goto(f"{LIST}?query=WorkflowId+%3D+%27nobody%27")
    expect(tab.locator("main")).to_contain_text("No workflow matches")


def test_a_saved_view_is_a_link(shop: Shop, tab: Page) -> None:
    """The browser keeps it."""
    order = new("view")
    shop.start(order)
    tab.goto(f"{LIST}?query=WorkflowId+%3D+%27{order}%27")
    tab.get_by_text("Views", exact=True).click()
    tab.get_by_placeholder("Name").fill("Mine <b>")
    tab.get_by_role("button", name="Save").click()
    tab.goto(LIST)
    tab.get_by_text("Views", exact=True).click()
    tab.get_by_role("link", name="Mine <b>").click()
    expect(tab.get_by_role("heading", name="Mine <b>")).to_be_visible()
    expect(tab.locator("tbody tr")).to_have_count(1)


@pytest.mark.encrypted
def test_an_execution_and_what_it_answers(shop: Shop, tab: Page) -> None:
    """Timeline, history, queries, updates and signals of one workflow."""
    order = new("order")
    shop.start(order, {"order": 84213, "exact": 1.10}, memo={"customer": "c-20418"})
    tab.goto(address(order))
    expect(tab.locator("#facts")).to_contain_text('"order": 84213', timeout=30_000)
    expect(tab.locator("#facts")).to_contain_text("c-20418")
    expect(tab.locator("#timeline")).to_contain_text("check_fraud", timeout=30_000)
    expect(tab.locator("#head")).to_contain_text("Waiting for a signal or update", timeout=30_000)
    expect(tab.get_by_text("Task scheduled").first).to_be_hidden()
    tab.get_by_text("workflow task events").click()
    expect(tab.get_by_text("Task scheduled").first).to_be_visible()
    tab.locator("#events").get_by_role("link", name="check_fraud").last.click()
    expect(tab.locator("tr.open")).to_contain_text("30 s start-to-close timeout")

    menu(tab, "Query")
    field(tab, "Name").fill("state")
    tab.get_by_role("button", name="Run query").click()
    expect(tab.locator("pre.data")).to_contain_text("waits for an address", timeout=30_000)
    tab.get_by_role("link", name=order).click()
    menu(tab, "Stack trace")
    expect(tab.locator("pre.data")).to_contain_text('File "', timeout=30_000)

    tab.get_by_role("link", name=order).click()
    tab.get_by_role("link", name="Signal or update").click()
    tab.locator("#kind").select_option("update")
    field(tab, "Name").fill("add")
    field(tab, "Input, as JSON").fill("41")
    tab.get_by_role("button", name="Send").click()
    expect(tab.locator("pre.data")).to_have_text("42", timeout=30_000)
    tab.locator("#kind").select_option("signal")
    field(tab, "Name").fill("address_changed")
    field(tab, "Input, as JSON").fill("Harbour Road")
    tab.get_by_role("button", name="Send").click()
    expect(tab.get_by_role("alert")).to_contain_text("Invalid JSON")
    field(tab, "Input, as JSON").fill('"Harbour Road 7"')
    tab.get_by_role("button", name="Send").click()
    state(tab, "Completed")
    expect(tab.locator("#facts")).to_contain_text("Harbour Road 7")

    with tab.expect_download() as saved:
        menu(tab, "Download the history")
    events = json.loads(saved.value.path().read_text())["events"]
    assert events[0]["eventType"] == "EVENT_TYPE_WORKFLOW_EXECUTION_STARTED"
    assert [int(event["eventId"]) for event in events] == list(range(1, len(events) + 1))


def test_pauses_and_tries(shop: Shop, tab: Page) -> None:
    """A failing activity says why, and its tries obey."""
    order = new("stock")
    shop.start(order, {"reserves": True})
    tab.goto(address(order))
    work = tab.locator("#work")
    expect(work).to_contain_text("StockError: connection refused", timeout=30_000)
    state(tab, "Stuck")
    expect(work).to_contain_text(re.compile(r"2 attempts failed, the last .* Attempt 3 is due in"))
    work.get_by_role("button", name="Try now").click()
    expect(work).to_contain_text(re.compile(r"attempts? failed"), timeout=30_000)
    work.get_by_role("button", name="Pause retries").click()
    expect(work.get_by_role("button", name="Resume retries")).to_be_visible(timeout=30_000)
    work.get_by_role("button", name="Resume retries").click()
    expect(work.get_by_role("button", name="Pause retries")).to_be_visible(timeout=30_000)
    tab.get_by_role("button", name="Pause", exact=True).click()
    state(tab, "Paused")
    tab.get_by_role("button", name="Resume", exact=True).click()
    expect(tab.get_by_role("button", name="Pause", exact=True)).to_be_visible(timeout=30_000)


def test_start_reset_cancel_terminate(shop: Shop, tab: Page) -> None:
    """Each asks first, and says what it will do."""
    order = new("started")
    tab.goto(LIST)
    tab.get_by_role("link", name="Start a workflow").click()
    field(tab, "Workflow type").fill("Order")
    field(tab, "Task queue").fill(QUEUE)
    field(tab, "Workflow ID").fill(order)
    field(tab, "Input, as JSON; several values one after another").fill('{"order": 1}')
    tab.get_by_role("button", name="Start").click()
    expect(tab.get_by_role("heading", name=order)).to_be_visible()
    expect(tab.locator("#head")).to_contain_text("Waiting for a signal or update", timeout=30_000)
    first = tab.url

    menu(tab, "Preview a reset")
    expect(tab.locator(".ask")).to_contain_text("check_fraud")
    tab.get_by_role("button", name="Reset", exact=True).click()
    expect(tab.get_by_role("heading", name=order)).to_be_visible()
    assert tab.url != first
    tab.goto(first)
    state(tab, "Ended")

    tab.goto(address(order))
    menu(tab, "Cancel…")
    field(tab, "Reason").fill("customer withdrew it")
    tab.get_by_role("button", name="Cancel this workflow").click()
    state(tab, "Ended")
    expect(tab.locator("#head")).to_contain_text("Canceled: customer withdrew it")

    menu(tab, "Start a similar workflow")
    expect(field(tab, "Workflow type")).to_have_value("Order")
    field(tab, "Workflow ID").fill(order)
    tab.get_by_role("button", name="Start").click()
    expect(tab.get_by_role("button", name="Pause", exact=True)).to_be_visible()
    menu(tab, "Terminate…")
    tab.get_by_role("button", name="Terminate").click()
    expect(tab.locator("#head")).to_contain_text("Terminated")


def test_a_change_of_all_matches(shop: Shop, tab: Page) -> None:
    """The question has the number, which the reader repeats."""
    group = new("bulk")
    orders = [f"{group}-{n}" for n in range(3)]
    for order in orders:
        shop.start(order)
    tab.goto(f"{LIST}?query=WorkflowId+STARTS_WITH+%27{group}%27")
    tab.get_by_text("Change all 3").click()
    tab.get_by_role("link", name="Terminate…").click()
    expect(tab.get_by_role("heading", name="Terminate 3 workflows?")).to_be_visible()
    field(tab, "Reason").fill("a test")
    field(tab, "Type 3 to confirm").fill("4")
    tab.get_by_role("button", name="Terminate 3").click()
    expect(tab.get_by_role("alert")).to_contain_text("Nothing has changed")
    field(tab, "Type 3 to confirm").fill("3")
    tab.get_by_role("button", name="Terminate 3").click()
    expect(tab.locator("#job")).to_contain_text("3 of 3 are done", timeout=30_000)
    tab.get_by_role("link", name="Batch jobs").first.click()
    expect(tab.locator("#jobs")).to_contain_text("Terminates workflows")
    for order in orders:
        tab.goto(address(order))
        state(tab, "Ended")


def test_an_activity_without_a_workflow(shop: Shop, tab: Page) -> None:
    """It has a list and a page of its own."""
    activity = new("alone")
    started = shop.client.start_activity(
        "check_fraud", "c-1", id=activity, task_queue="nobody", schedule_to_close_timeout=HOUR
    )
    shop.do(started)
    tab.goto(LIST)
    tab.locator("[name=kind]").select_option("activities")
    tab.get_by_role("link", name=activity).click()
    expect(tab.locator("#page")).to_contain_text("Waiting for a worker of queue nobody")
    expect(tab.locator("#page")).to_contain_text('"c-1"')
    tab.get_by_role("link", name="Terminate…").click()
    tab.get_by_role("button", name="Terminate").click()
    expect(tab.locator("#page")).to_contain_text("Terminated")


def test_texts_of_users_stay_texts(shop: Shop, tab: Page) -> None:
    """IDs, memos, summaries, inputs and reasons cannot become markup, scripts or links."""
    order = f"{HOSTILE}../{new('x')}?a=b#c%2F'\""
    link = "javascript:alert(1)"
    shop.start(
        order,
        {"sleeps": f"{link}{HOSTILE}", HOSTILE: link},
        memo={HOSTILE: link},
        static_summary=link,
        static_details=HOSTILE,
    )
    tab.goto(LIST)
    row = tab.get_by_role("row").filter(has_text=order)
    expect(row).to_contain_text(f"{link}{HOSTILE}", timeout=30_000)
    row.get_by_role("link").first.click()
    expect(tab.locator("h1")).to_contain_text(order)
    expect(tab.locator("#timeline")).to_contain_text(HOSTILE, timeout=30_000)
    tab.locator("#events").get_by_role("link", name=HOSTILE).first.click()
    expect(tab.locator("tr.open")).to_be_visible()
    for page in (
        tab.url.split("#")[0],
        f"{LIST}?query={HOSTILE}&title={HOSTILE}&started={HOSTILE}",
    ):
        tab.goto(page)
        assert tab.locator("script").count() == 1
        links = tab.locator("a").evaluate_all("all => all.map(link => link.href)")
        assert [to for to in links if not to.startswith("http://127.0.0.1:")] == []


def test_forged_forms_change_nothing(shown: Process, shop: Shop) -> None:
    """A form needs the token of its page, and the browser's word that it comes from here."""
    order = new("forged")
    run = shop.start(order)
    url = f"http://{shown.http}{address(order, f'/{run}/terminate')}"
    reader = requests.Session()
    page = reader.get(url, timeout=10)
    [token] = re.findall(r'name="form-token" value="(\w+)"', page.text)
    policy = page.headers["content-security-policy"]
    assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy

    def post(fields: dict[str, str], **headers: str) -> int:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        sent = reader.post(url, data=fields, headers=named, timeout=10, allow_redirects=False)
        return sent.status_code

    right = {"form-token": token}
    assert post({"reason": "x"}) == 403
    assert post({"form-token": "x"}) == 403
    assert post(right, sec_fetch_site="cross-site") == 403
    assert post(right, origin="https://example.com") == 403
    assert requests.post(url, data=right, timeout=10).status_code == 403
    described = shop.do(shop.client.get_workflow_handle(order).describe())
    assert described.status is not None and described.status.name == "RUNNING"
    assert post(right, origin=f"http://{shown.http}") == 303


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_a_telephone_shows_it_all(
    shown: Process, shop: Shop, browser: Browser, scheme: str
) -> None:
    """No page is wider than the screen, and all places are within reach."""
    order = new("phone-with-a-long-name-that-does-not-fit-on-any-telephone")
    shop.start(order, {"reserves": True})
    context = browser.new_context(
        base_url=f"http://{shown.http}", viewport=PHONE, color_scheme=scheme
    )
    tab = context.new_page()
    for page in (
        LIST,
        address(order),
        "/ui/default/start",
        "/ui/default/batches",
        "/ui/default/cluster",
        "/ui/default/namespaces",
        "/ui/default/settings",
        "/ui/default/settings/limits",
        "/ui/default/attributes",
        "/ui/default/endpoints/new",
        "/ui/default/rules/new",
        "/ui/default/keys/new",
        "/ui/empty/activities",
    ):
        tab.goto(page)
        expect(tab.locator("main")).to_be_visible()
        assert tab.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], page
    tab.get_by_role("button", name="More").click()
    tab.get_by_role("link", name="Batch jobs").click()
    expect(tab.get_by_role("heading", name="Batch jobs")).to_be_visible()
    context.close()


def test_readers_sign_in(tmp_path: Path, browser: Browser) -> None:
    """With a key, in a cookie that scripts cannot read; they see and do what its role allows."""
    key = "an-admin-key-of-the-tests-0123456789"
    server = process(tmp_path)
    server.environment = admin_key_setting(tmp_path, key)
    server.start()
    context = browser.new_context(base_url=f"http://{server.http}")
    tab = context.new_page()
    tab.goto(f"{LIST}?state=running")
    expect(tab.get_by_role("heading", name="Sign in")).to_be_visible()
    field(tab, "API key or token").fill("esk_wrong")
    tab.get_by_role("button", name="Sign in").click()
    expect(tab.get_by_role("alert")).to_contain_text("the API key is not known")
    field(tab, "API key or token").fill(key)
    tab.get_by_role("button", name="Sign in").click()
    tab.wait_for_url(f"**{LIST}?state=running")
    expect(tab.get_by_role("link", name="Start a workflow")).to_be_visible()
    [cookie] = [
        c for c in context.cookies(f"http://{server.http}/ui/") if c["name"] == "everspan-key"
    ]
    assert cookie["httpOnly"] and cookie["sameSite"] == "Strict"
    # The cookie counts for the page alone, so no other site can use it for the API.
    answer = context.request.get("/api/v1/namespaces/default/workflows")
    assert answer.status == 403
    tab.get_by_role("button", name="Sign out").click()
    expect(tab.get_by_role("heading", name="Sign in")).to_be_visible()
    context.close()
    server.stop()


def test_the_page_can_be_switched_off(tmp_path: Path) -> None:
    """The API stays."""
    server = process(tmp_path)
    server.environment = {"EVERSPAN_HTTP_PAGE": "false"}
    server.start()
    for path in ("/", LIST):
        answer = requests.get(
            f"http://{server.http}{path}", headers={"accept": "text/html"}, timeout=10
        )
        assert (answer.status_code, answer.json()["message"]) == (404, "Not Found")
    server.stop()
