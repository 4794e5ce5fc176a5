"""The page of a workflow type, and the runs behind its points and rows."""

from __future__ import annotations

import pathlib
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta

import pytest
from playwright.sync_api import Page, expect
from temporalio.api.enums.v1 import ArchivalState
from temporalio.api.namespace.v1 import NamespaceConfig
from temporalio.api.workflowservice.v1 import UpdateNamespaceRequest
from temporalio.client import WorkflowFailureError

from archives import Clock, settings
from shop import Shop
from steps import QUEUE, Steps, act
from support.harness import Process, process
from support.polling import until
from support.rpcs import CONFIRMED_RETENTION

PAGE = "/ui/default/types/Steps"
RUNS = {
    "quick": [["do", "pack"]],
    "slow": [["do", "pack"], ["sleep", 0.3]],
    "refused": [["do", "pack"], ["do", "<b>pay", {"error": "<i>no money"}]],
}


@pytest.fixture(scope="module")
def clock(codec: object, tmp_path_factory: pytest.TempPathFactory) -> Clock:
    return Clock(tmp_path_factory.mktemp("clock"), begins_now=True)


@pytest.fixture(scope="module")
def shown(
    codec: object, tmp_path_factory: pytest.TempPathFactory, clock: Clock
) -> Iterator[Process]:
    directory = tmp_path_factory.mktemp("type")
    (directory / "store").mkdir()
    own = process(directory)
    own.environment = settings(directory / "store") | clock.environment
    with own:
        yield own


@pytest.fixture(scope="module")
def shop(shown: Process) -> Iterator[Shop]:
    own = Shop(shown.address, queue=QUEUE, workflows=[Steps], activities=[act])
    for name, steps in RUNS.items():
        with suppress(WorkflowFailureError):
            own.do(own.client.execute_workflow(Steps.run, steps, id=name, task_queue=QUEUE))
    own.do(own.client.start_workflow(Steps.run, [["sleep", 86_400]], id="open", task_queue=QUEUE))
    yield own
    own.close()


def runs_behind(tab: Page, links: str) -> list[str]:
    """The IDs of the runs to which some links of the type's page lead."""
    tab.goto(PAGE)
    found = []
    for address in tab.locator(links).evaluate_all("all => all.map(a => a.getAttribute('href'))"):
        tab.goto(address)
        found += tab.locator("td.lead").all_text_contents()
    return found


def check_figures(tab: Page, codec: object) -> None:
    tab.goto(PAGE)
    expect(tab.locator(".totals dd")).to_contain_text(["4", "1 33.3 % of closed runs", "s", "s"])
    expect(tab.locator("#slowest tbody td")).to_contain_text(["pack", "3", "s", "s"])
    expect(tab.locator("#failing tbody td")).to_contain_text(
        ["<b>pay", "Encoded failure" if codec else "<i>no money", "1 of 1", "1"]
    )
    expect(
        tab.locator("#failed").get_by_role("link", name=re.compile(r": 1 of \d failed"))
    ).to_be_visible()
    expect(tab.locator(".trend .strip")).to_have_count(0)
    assert sorted(runs_behind(tab, "#starts a")) == sorted([*RUNS, "open"])
    assert sorted(runs_behind(tab, "#durations a")) == ["quick", "slow"]
    assert sorted(runs_behind(tab, "#slowest a")) == sorted(RUNS)
    assert runs_behind(tab, "#failed a") == runs_behind(tab, "#failing a") == ["refused"]
    expect(tab.locator("td.sub")).to_have_text("Failed after 1 attempt")
    tab.get_by_role("link", name="refused").click()
    expect(tab.locator("h1")).to_have_text("refused")


def test_ways_to_the_page(shop: Shop, tab: Page) -> None:
    for start in ("/ui/default/workflows", "/ui/default/workflows/open"):
        tab.goto(start)
        tab.get_by_role("link", name="Steps", exact=True).first.click()
        expect(tab).to_have_url(re.compile(f"{PAGE}$"))
    for label in ("Last hour", "Year"):
        tab.get_by_role("link", name=label).click()
        expect(tab.locator(".tabs [aria-current]")).to_have_text(label)
        expect(tab.locator(".totals dd").first).to_have_text("4")
    tab.set_viewport_size({"width": 360, "height": 700})
    assert tab.evaluate("document.documentElement.scrollWidth") == 360
    tab.goto("/ui/default/types/it's%20%3Cb%3E%2F%5C?range=none")
    expect(tab.locator("h1")).to_have_text("it's <b>/\\")
    expect(tab.locator(".note")).to_contain_text("No run of this type")
    for wrong in ("from=soon", "which=all"):
        assert tab.request.get(f"{PAGE}/runs?{wrong}").status == 400
    backwards = "which=slow-activity&from=2500-01-01T00:00&until=1970-01-01T00:00"
    assert "No run matches" in tab.request.get(f"{PAGE}/runs?{backwards}").text()


def test_live_and_archived_runs_give_the_same_figures(
    codec: object, shop: Shop, tab: Page, clock: Clock, shown: Process
) -> None:
    check_figures(tab, codec)
    tab.goto(PAGE)
    expect(tab.locator(".sources")).to_contain_text("has no archive")
    config = NamespaceConfig(
        history_archival_state=ArchivalState.ARCHIVAL_STATE_ENABLED,
        visibility_archival_state=ArchivalState.ARCHIVAL_STATE_ENABLED,
        workflow_execution_retention_ttl=timedelta(hours=1),
    )
    request = UpdateNamespaceRequest(namespace="default", config=config)
    shop.do(shop.client.workflow_service.update_namespace(request, metadata=CONFIRMED_RETENTION))
    clock.jump()

    def has_expired() -> bool:
        tab.goto(PAGE)
        assert tab.locator(".totals dd").first.inner_text() == "4"
        return shop.do(shop.client.count_workflows()).count <= 1

    until(has_expired, timeout=90)
    check_figures(tab, codec)

    config.history_archival_state = ArchivalState.ARCHIVAL_STATE_DISABLED
    config.visibility_archival_state = ArchivalState.ARCHIVAL_STATE_DISABLED
    request = UpdateNamespaceRequest(namespace="default", config=config)
    shop.do(shop.client.workflow_service.update_namespace(request))
    tab.goto(PAGE)
    expect(tab.locator(".sources")).to_contain_text("Archival is off")

    # A file takes the place of the store.
    store = pathlib.Path(shown.environment["EVERSPAN_ARCHIVE_STORES"])
    store.rename(store.with_name("away"))
    store.touch()
    until(lambda: tab.goto(PAGE) and tab.locator(".trend .strip").count(), every=0.5)
    expect(tab.locator(".trend .strip")).to_contain_text("Archived runs are missing")
    expect(tab.locator(".totals dd").first).to_have_text("4")
    expect(tab.locator("#slowest")).to_contain_text("No activity completed")
