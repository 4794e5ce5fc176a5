"""Task queues on the web page: which need workers, who works for them, and their limits."""

from __future__ import annotations

from pathlib import Path
from typing import Iterator

import pytest
import requests
from playwright.sync_api import Browser, Page, expect

from orders import QUEUE
from shop import Shop
from support.harness import Process, admin_key_setting, process
from support.page.inputs import HOSTILE, PHONE, new
from tabs import field

QUEUES = "/ui/default/queues"


@pytest.fixture(scope="module")
def shown(codec: object, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A server on which a task without a worker counts as stuck at once."""
    own = process(tmp_path_factory.mktemp("queues"), arguments=["--namespace", "empty"])
    own.environment = {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "0"}
    with own:
        yield own


def waits(shop: Shop, queue: str) -> str:
    """Starts a workflow that no worker takes, and gives its ID."""
    order = new("waits")
    shop.do(shop.client.start_workflow("SendMail", id=order, task_queue=queue))
    return order


def test_queues_without_a_worker_come_first(shop: Shop, tab: Page) -> None:
    """The list has queues with workers or tasks, follows them, and leaves sticky ones out."""
    shop.start(new("order"))
    tab.goto(QUEUES)
    polled = tab.get_by_role("row", name=QUEUE)
    expect(polled).to_contain_text("Keeping up", timeout=30_000)
    mail = new("mail")
    order = waits(shop, mail)
    row = tab.get_by_role("row", name=mail)
    expect(row).to_contain_text("No worker polls it", timeout=30_000)
    expect(tab.locator("#why")).to_contain_text("has no worker")
    tab.reload()
    names = tab.locator("tbody tr .lead")
    expect(names.first).to_have_text(mail)
    # The worker's own queue has a name of its own.
    assert not [name for name in names.all_inner_texts() if name not in (QUEUE, mail)]
    expect(tab.get_by_role("link", name="Queues")).to_contain_text("1")

    row.get_by_role("link").click()
    expect(tab.locator("#why")).to_contain_text("Start a worker for this queue")
    expect(tab.locator("#workers")).to_contain_text("None has polled it")
    tab.locator("#waiting").get_by_role("link", name=order).click()
    expect(tab.get_by_role("heading", name=order)).to_be_visible()


def test_a_queue_and_its_workers(shop: Shop, tab: Page) -> None:
    """Its page shows who polls it for what."""
    shop.start(new("order"))
    tab.goto(f"{QUEUES}/{QUEUE}")
    tasks = tab.locator("#tasks")
    expect(tasks).to_contain_text("Workflow tasks", timeout=30_000)
    expect(tasks).to_contain_text("Activities")
    expect(tab.locator("#workers")).to_contain_text(shop.client.service_client.config.identity)
    expect(tab.locator("#limits")).to_contain_text("None")


def test_limits_of_a_queue(shop: Shop, tab: Page) -> None:
    """Bad input keeps what was typed, and says beside the field what is wrong."""
    queue = new("cards")
    tab.goto(f"{QUEUES}/{queue}")
    expect(tab.locator("#tasks")).to_contain_text("No worker polls it, and nothing waits in it")
    tab.get_by_role("link", name="Edit limits").click()
    field(tab, "Tasks per second").fill("fifty")
    field(tab, "Weights of fairness keys").fill("gold = 5\nfree")
    field(tab, "Reason").fill("the bank's limit")
    tab.get_by_role("button", name="Save").click()
    alerts = tab.get_by_role("alert")
    expect(alerts).to_have_count(2)
    expect(alerts.last).to_contain_text("free")
    expect(field(tab, "Tasks per second")).to_have_value("fifty")
    field(tab, "Tasks per second").fill("50")
    field(tab, "Weights of fairness keys").fill("gold = 5")
    tab.get_by_role("button", name="Save").click()
    limits = tab.locator("#limits")
    expect(limits).to_contain_text("50 tasks per second: the bank's limit")
    expect(limits).to_contain_text("Weights: gold 5")

    tab.get_by_role("link", name="Edit limits").click()
    field(tab, "Tasks per second").fill("")
    field(tab, "Weights of fairness keys").fill("")
    tab.get_by_role("button", name="Save").click()
    expect(limits).to_contain_text("None")
    tab.goto(f"{QUEUES}/{queue}/limits?kind=workflow")
    expect(tab.locator("main")).to_contain_text("Workflow tasks have weights, but no rate limit")


def test_a_namespace_without_queues(tab: Page) -> None:
    """It says how one comes."""
    tab.goto("/ui/empty/queues")
    expect(tab.locator("main")).to_contain_text("No queue yet")
    tab.get_by_role("link", name="Start a worker", exact=True).click()
    tab.get_by_role("link", name="Go", exact=True).click()
    expect(tab.locator(".steps")).to_contain_text("worker.New")


def test_queues_of_any_name_fit_a_telephone(shown: Process, shop: Shop, browser: Browser) -> None:
    """Names stay text, and no page is wider than the screen."""
    queue = f"{HOSTILE}/../{new('a-long-name-that-does-not-fit-on-any-telephone')}?a=b#c%2F"
    waits(shop, queue)
    context = browser.new_context(base_url=f"http://{shown.http}", viewport=PHONE)
    tab = context.new_page()
    tab.goto(QUEUES)
    row = tab.get_by_role("row").filter(has_text=queue)
    expect(row).to_contain_text("1 waiting")
    narrow = "document.documentElement.scrollWidth"
    assert tab.evaluate(narrow) <= PHONE["width"]
    row.get_by_role("link").click()
    expect(tab.locator("h1")).to_contain_text(queue)
    assert tab.evaluate(narrow) <= PHONE["width"]
    tab.get_by_role("link", name="Edit limits").click()
    assert tab.evaluate(narrow) <= PHONE["width"]
    context.close()


def test_many_reasons_leave_the_search_on_the_first_screen(
    shown: Process, shop: Shop, browser: Browser
) -> None:
    """All but the first reasons are folded, and stay open once the reader has opened them."""
    queues = [new(f"idle-{letter * 3}") for letter in "abcdefghijklm"]
    for queue in queues:
        waits(shop, queue)
    for size in (PHONE, {"width": 1280, "height": 720}):
        context = browser.new_context(base_url=f"http://{shown.http}", viewport=size)
        tab = context.new_page()
        tab.goto("/ui/default/workflows")
        why = tab.locator("#why")
        last = why.get_by_role("link", name=queues[-1], include_hidden=True)
        expect(last).to_be_attached(timeout=30_000)
        expect(last).to_be_hidden()
        expect(tab.get_by_role("searchbox")).to_be_in_viewport(ratio=1)
        why.locator("summary").click()
        later = new("later")
        waits(shop, later)
        expect(why.get_by_role("link", name=later)).to_be_visible(timeout=30_000)
        context.close()


def test_a_worker_sees_no_queues(tmp_path: Path) -> None:
    """The list needs the role that the other pages of a namespace need."""
    key = "an-admin-key-of-the-tests-0123456789"
    server = process(tmp_path)
    server.environment = admin_key_setting(tmp_path, key)
    server.start()
    url = f"http://{server.http}{QUEUES}"
    admin = {"authorization": f"Bearer {key}"}
    assert requests.get(url, headers=admin, timeout=10).status_code == 200
    refused = requests.get(url, timeout=10, allow_redirects=False)
    assert refused.status_code == 303 and "sign-in" in refused.headers["location"]
    server.stop()
