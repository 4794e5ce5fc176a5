"""The page of the heaviest namespaces, workflows and clients."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from support.harness import Process, process
from support.newer_api import Api

SENDER = "<b>gateway@rack-9"


@pytest.fixture(scope="module")
def shown(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with process(tmp_path_factory.mktemp("top")) as own:
        yield own


def signal(api: Api, name: str, identity: str, data: bytes = b"") -> None:
    api.call(
        "SignalWorkflowExecution",
        workflow_execution={"workflow_id": name},
        signal_name="reading",
        identity=identity,
        input={"payloads": [{"data": data}]},
    )


def test_page_follows_the_traffic_and_leads_to_the_heaviest_runs(shown: Process, tab: Page) -> None:
    def expect_first(table: str, text: str) -> None:
        rows = tab.locator(f"table:has(th:first-child:text-is('{table}')) td.lead")
        expect(rows.first).to_have_text(text)

    api = Api(shown.address)
    api.start("meter", workflow_type={"name": "Meter"})
    api.start("archive", workflow_type={"name": "Archive"})
    signal(api, "archive", "uploader", bytes(500_000))
    tab.goto("/ui/default/top")
    expect_first("Workflow ID", "archive")
    for _ in range(100):
        signal(api, "meter", SENDER)
    expect_first("Workflow ID", "meter")
    expect_first("Client", SENDER)
    tab.get_by_role("link", name="Bytes written").click()
    expect_first("Workflow type", "Archive")
    tab.get_by_role("link", name="Storage").click()
    expect_first("Largest runs", "archive")
    tab.set_viewport_size({"width": 360, "height": 700})
    assert tab.evaluate("document.documentElement.scrollWidth") == 360
    tab.get_by_role("link", name="archive", exact=True).click()
    expect(tab.locator("h1")).to_have_text("archive")
