"""The sortable columns of the list of executions."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from shop import Shop
from support.sorted_runs import start_runs

ROWS = 30


def test_columns_sort_across_pages_tabs_and_searches(shop: Shop, tab: Page) -> None:
    orders = shop.do(start_runs(shop.client, "run", 36))
    ids = tab.locator("td.lead")
    tab.goto("/ui/default/workflows")
    for column, order, direction in (
        ("Started", "ORDER BY StartTime DESC", "descending"),
        ("Started", "ORDER BY StartTime", "ascending"),
        ("Started", "", None),
        ("Closed", "ORDER BY CloseTime DESC", "descending"),
        ("Closed", "ORDER BY CloseTime ASC", "ascending"),
    ):
        tab.locator("thead").get_by_role("link", name=column).click()
        expect(ids).to_have_text(orders[order][:ROWS])
        marked = f"th[aria-sort={direction}]" if direction else "th[aria-sort]"
        expect(tab.locator(marked)).to_have_text([column] if direction else [])

    by_close = orders["ORDER BY CloseTime ASC"]
    tab.get_by_role("link", name="Newer").click()
    expect(ids).to_have_text(by_close[ROWS:])
    tab.locator("#states").get_by_role("link", name="terminated").click()
    expect(ids).to_have_text(by_close[:24])

    def search(text: str) -> None:
        tab.wait_for_load_state("domcontentloaded")
        tab.locator("[data-find]").fill(text)
        tab.locator("[data-find]").press("Enter")

    search("Sorted1")
    expect(ids).to_have_text([one for one in by_close[:24] if int(one[-1]) % 2])
    search("TaskQueue = 'run' order by CloseTime desc")
    expect(ids).to_have_text(by_close[:24][::-1])
    expect(tab.locator("#states a").first).to_have_text("All36")
    tab.goto("/ui/default/workflows?query=ORDER BY WorkflowId")
    expect(tab.locator("#wrong")).to_contain_text("everspan sql")
