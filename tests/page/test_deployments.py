"""Worker deployments on the web page: each action is done once."""

from __future__ import annotations

import asyncio

from playwright.sync_api import Browser, Page, expect
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion
from temporalio.worker import Worker, WorkerDeploymentConfig

from orders import Order
from shop import Shop
from support.harness import Process
from support.page.inputs import PHONE, new
from tabs import field

DEPLOYMENTS = "/ui/default/deployments"


class VersionedWorker:
    """A worker of a version, in the loop of the shop."""

    def __init__(self, shop: Shop, deployment: str, build_id: str) -> None:
        self.shop = shop
        self.config = WorkerDeploymentConfig(
            version=WorkerDeploymentVersion(deployment, build_id),
            use_worker_versioning=True,
            default_versioning_behavior=VersioningBehavior.PINNED,
        )
        self.worker = shop.do(self.hire(f"{deployment}-queue"))
        self.working = asyncio.run_coroutine_threadsafe(self.worker.run(), shop.loop)

    async def hire(self, queue: str) -> Worker:
        """The SDK wants workers to be made on their loop."""
        return Worker(
            self.shop.client, task_queue=queue, workflows=[Order], deployment_config=self.config
        )

    def stop(self) -> None:
        """Its polls end."""
        self.shop.do(self.worker.shutdown())
        self.working.result(60)


def test_a_namespace_without_deployments(tab: Page) -> None:
    """It says how one comes."""
    tab.goto("/ui/empty/deployments")
    expect(tab.locator("main")).to_contain_text("No deployment yet")


def test_versions_come_and_go(shown: Process, shop: Shop, tab: Page, browser: Browser) -> None:
    """One becomes current, another ramps up, and goes away again."""
    name = new("shop")
    old, young = VersionedWorker(shop, name, "1"), VersionedWorker(shop, name, "2")
    tab.goto(DEPLOYMENTS)
    row = tab.get_by_role("row", name=name)
    expect(row).to_contain_text("No version is current", timeout=30_000)
    row.get_by_role("link").click()
    versions = tab.locator("#versions li")
    expect(versions).to_have_count(2, timeout=30_000)
    first = versions.filter(has=tab.get_by_text("1", exact=True))
    second = versions.filter(has=tab.get_by_text("2", exact=True))
    expect(first).to_contain_text(f"Queue {name}-queue", timeout=30_000)

    first.get_by_role("link", name="Make it current").click()
    tab.get_by_role("button", name="Make it current").click()
    expect(tab.locator("#head")).to_contain_text("All new work goes to 1")
    second.get_by_role("link", name="Ramp it up").click()
    field(tab, "Ramp percentage").fill("110")
    tab.get_by_role("button", name="Set ramp percentage").click()
    expect(tab.get_by_role("alert")).to_contain_text("between 0 and 100")
    expect(field(tab, "Ramp percentage")).to_have_value("110")
    field(tab, "Ramp percentage").fill("10")
    tab.get_by_role("button", name="Set ramp percentage").click()
    expect(tab.locator("#head")).to_contain_text("10 % goes to 2, the rest to 1")
    expect(second).to_contain_text("Ramping: receives 10 %")

    context = browser.new_context(base_url=f"http://{shown.http}", viewport=PHONE)
    phone = context.new_page()
    for page in (DEPLOYMENTS, f"{DEPLOYMENTS}/{name}", f"{DEPLOYMENTS}/{name}/ramp?version=2"):
        phone.goto(page)
        expect(phone.locator("main")).to_contain_text(name)
        assert phone.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], page
    context.close()

    tab.get_by_role("button", name="Stop the ramp").click()
    expect(tab.locator("#head")).to_contain_text("All new work goes to 1")
    second.get_by_role("link", name="Delete").click()
    tab.get_by_role("button", name="Delete").click()
    expect(tab.get_by_role("alert")).to_contain_text("it is draining")
    tab.locator("main").get_by_text("Even if open workflows need it").click()
    tab.get_by_role("button", name="Delete").click()
    expect(tab.get_by_role("alert")).to_contain_text("active pollers")
    young.stop()
    tab.get_by_role("button", name="Delete").click()
    expect(versions).to_have_count(1)

    more = tab.get_by_text("More", exact=True).locator("visible=true").last
    more.click()
    expect(tab.get_by_role("link", name="Use unversioned workers")).to_be_visible()
    tab.keyboard.press("Escape")
    expect(tab.get_by_role("link", name="Use unversioned workers")).to_be_hidden()
    more.click()
    tab.get_by_role("link", name="Use unversioned workers").click()
    tab.get_by_role("button", name="Use unversioned workers").click()
    expect(tab.locator("#head")).to_contain_text("No version is current")
    old.stop()
