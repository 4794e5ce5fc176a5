"""A confirmation states the true effect, and nothing more happens."""

from __future__ import annotations

import pathlib

from playwright.sync_api import Browser, Page, expect

from archives import Clock, Namespace, settings
from support.harness import Process, process
from support.newer_api import Api
from support.polling import becomes
from tabs import press


def test_namespace_deletion_counts_standalone_activities_and_paused_runs(
    shown: Process, tab: Page
) -> None:
    api = Api(shown.address, "empty")
    for number in range(3):
        api.start_activity(f"a{number}")
    api.start("paused")
    api.call("PauseWorkflowExecution", workflow_id="paused")
    tab.goto("/ui/empty/settings/delete")
    expect(tab.locator(".ask")).to_contain_text("4 executions (4 open)")


def test_batch_asks_again_if_more_workflows_match(shown: Process, tab: Page) -> None:
    api = Api(shown.address)

    def running() -> int:
        return api.call("CountWorkflowExecutions", query="ExecutionStatus = 'Running'").count

    def confirm(count: int) -> None:
        tab.locator("main [name=sure]").fill(str(count))
        tab.locator("main button[data-change]").click()

    for number in range(4):
        api.start(f"order-{number}")
    tab.goto("/ui/default/workflows?query=order-")
    tab.get_by_text("Change all 4").click()
    tab.locator("main").get_by_role("link", name="Terminate…").click()
    tab.locator("main [name=reason]").fill("test")
    for number in range(4, 7):
        api.start(f"order-{number}")
    confirm(4)
    expect(tab.locator(".ask")).to_contain_text("3 more than you confirmed")
    assert running() == 7 and not api.call("ListBatchOperations").operation_info
    confirm(7)
    becomes(running, 0)


def test_shorter_archive_retention_is_counted_and_confirmed(
    browser: Browser, tmp_path: pathlib.Path
) -> None:
    clock, server = Clock(tmp_path, begins_now=True), process(tmp_path)
    server.environment = clock.environment | settings(tmp_path / "store")
    with server, browser.new_context(base_url=f"http://{server.http}") as context:
        shop, tab = Namespace([server.address], "shop").register(), context.new_page()
        shop.closed(2)
        shop.await_archived(2)
        for _ in range(6):
            clock.jump(12 * 3_600)
            shop.live()

        def save(days: int) -> None:
            tab.goto("/ui/shop/settings/archive")
            tab.locator("main [name=days]").fill(str(days))
            press(tab, "Save")

        save(1)
        expect(tab.locator(".ask")).to_contain_text("2 runs of 2")
        assert shop.status()["retention_days"] == 0
        press(tab, "Shorten")
        becomes(lambda: shop.status()["retention_days"], 1)
        save(30)
        becomes(lambda: shop.status()["retention_days"], 30)
