"""Injected faults on the web page: the banner, and the marks on a run's timeline."""

from __future__ import annotations

from typing import Iterator

import pytest
from faulty_server import call
from playwright.sync_api import Page, expect

from shop import Shop
from support.harness import Process, process
from support.page.inputs import HOSTILE, PHONE, new


@pytest.fixture(scope="module")
def shown(codec: object, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A server that injects faults into one of its namespaces."""
    rule = "namespace=default: lost-answer, repeated-message"
    arguments = ["--namespace", "empty", "--faults", rule, "--faults-seed", "7"]
    with process(tmp_path_factory.mktemp("faults"), arguments=arguments) as own:
        yield own


def test_the_banner_and_the_marks(shown: Process, shop: Shop, tab: Page) -> None:
    """The marks follow the run, and stay after the rules are gone."""
    order = new("order")
    first = shop.start(order)
    tab.goto(f"/ui/default/workflows/{order}")
    banner, rows = tab.locator("#faults"), tab.locator("#timeline li.faults")
    expect(banner).to_contain_text("Fault injection is on, with seed 7")
    expect(rows).to_contain_text(["lost-answer"], timeout=30_000)
    handle = shop.client.get_workflow_handle(order)
    shop.do(handle.signal(HOSTILE))
    expect(rows).to_contain_text(["lost-answer", "repeated-message"], timeout=30_000)
    marks = ["lost-answer hit activity check_fraud at", f"repeated-message hit signal {HOSTILE} at"]
    expect(rows.locator("circle title")).to_contain_text(marks)
    shop.do(handle.signal("address_changed", "Main Street"))
    shop.do(handle.result())

    tab.reload()
    banner.get_by_text("Report", exact=True).click()
    line = f"activity check_fraud of {order} ran twice after lost-answer; repeat with seed 7"
    expect(banner.get_by_text(line)).to_be_visible()
    expect(banner).to_contain_text(f"signal {HOSTILE} of {order} came twice")
    tab.set_viewport_size(PHONE)
    assert tab.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]

    tab.goto("/ui/empty/workflows")
    expect(banner).to_have_count(0)
    call(shown, "DELETE")
    shop.start(order)
    tab.goto(f"/ui/default/workflows/{order}")
    expect(tab.locator("#timeline")).to_contain_text("check_fraud", timeout=30_000)
    expect(banner).to_have_count(0)
    expect(rows).to_have_count(0)
    tab.goto(f"/ui/default/workflows/{order}/{first}")
    expect(rows).to_have_count(2)
