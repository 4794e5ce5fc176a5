"""Workflows with each kind of step, and a node that has archived and then deleted them."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import pathlib
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import (
    RetryPolicy,
    SearchAttributeKey,
    SearchAttributePair,
    TypedSearchAttributes,
)
from temporalio.exceptions import ApplicationError

from archives import Clock, Namespace, settings
from helpers import working
from support import harness
from support.polling import becomes

ORDERS = 6
# Its run was archived without a history.
LISTED_ONLY = "<b>listed</b>"


@activity.defn
async def charge(amount: int) -> int:
    """Fails once, and for good if the amount is a multiple of three."""
    if amount % 3 == 0:
        raise ApplicationError("no credit", type="Declined", non_retryable=True)
    if activity.info().attempt == 1:
        raise ApplicationError("try again", type="Busy")
    return amount


@workflow.defn
class Shipment:
    """A child."""

    @workflow.run
    async def run(self, again: bool) -> str:
        """Continues as new once, if it is told to."""
        if again:
            workflow.continue_as_new(False)
        return "shipped"


@workflow.defn
class Purchase:
    """A timer, an activity and a child."""

    @workflow.run
    async def run(self, amount: int) -> str:
        """Fails with its activity."""
        await workflow.sleep(0.01)
        await workflow.execute_activity(
            charge,
            amount,
            start_to_close_timeout=timedelta(seconds=30),
            retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=10)),
        )
        child = f"shipment-{amount}"
        return await workflow.execute_child_workflow(Shipment.run, amount == 1, id=child)


async def purchase_all(address: str) -> None:
    """Runs the orders 1 to ORDERS in the namespace `default`."""
    client = await Client.connect(address)

    async def purchase(amount: int) -> None:
        attributes = [
            SearchAttributePair(SearchAttributeKey.for_int("EverspanInt"), amount),
            SearchAttributePair(
                SearchAttributeKey.for_keyword("EverspanKeyword"), f"c{amount % 2}"
            ),
        ]
        with contextlib.suppress(WorkflowFailureError):
            await client.execute_workflow(
                Purchase.run,
                amount,
                id=f"order-{amount}",
                task_queue="shop",
                memo={"note": f"for order {amount}"},
                static_summary="a purchase",
                search_attributes=TypedSearchAttributes(attributes),
            )

    async with working(client, "shop", [Purchase, Shipment], [charge]):
        await asyncio.gather(*map(purchase, range(1, ORDERS + 1)))


@dataclasses.dataclass
class ArchivedShop:
    """The node, and what it returned while it had the runs."""

    node: harness.Process
    shop: Namespace
    # Another tenant, whose archive has lists only.
    other: Namespace
    folder: pathlib.Path
    listed: list[Any]
    described: dict[str, Any]
    histories: dict[str, list[Any]]
    # The first page of `order-1`, forward and in reverse, from its shard.
    first_pages: dict[str, Any]

    def run(self, workflow_id: str) -> WorkflowExecution:
        """The latest run of a workflow."""
        return next(i.execution for i in self.listed if i.execution.workflow_id == workflow_id)


def archive_shop(node: harness.Process, directory: pathlib.Path) -> ArchivedShop:
    """Starts the node, runs the orders, and lets their retention end."""
    clock, store = Clock(directory), directory / "store"
    store.mkdir()
    node.environment = clock.environment | settings(store, interval_ms=50)
    node.start()
    shop, other = Namespace([node.address], "default"), Namespace([node.address], "other")
    on, hour = "ARCHIVAL_STATE_ENABLED", {"seconds": 3600}
    config = {"history_archival_state": on, "visibility_archival_state": on}
    shop.call("UpdateNamespace", config=config)
    shorten = ("namespace", "update", "default", "--retention", "1h", "--yes")
    harness.run_everspan(*shorten, "--address", node.address, check=True)
    other.call(
        "RegisterNamespace", workflow_execution_retention_period=hour, visibility_archival_state=on
    )
    other.close(other.start(LISTED_ONLY))
    asyncio.run(purchase_all(node.address))
    listed = list(shop.call("ListWorkflowExecutions").executions)
    runs = {info.execution.run_id: info.execution for info in listed}
    found = ArchivedShop(
        node,
        shop,
        other,
        store / shop.id,
        listed,
        {id: shop.call("DescribeWorkflowExecution", execution=run) for id, run in runs.items()},
        {id: shop.history(run) for id, run in runs.items()},
        {
            method: shop.call(method, execution={"workflow_id": "order-1"}, maximum_page_size=4)
            for method in ("GetWorkflowExecutionHistory", "GetWorkflowExecutionHistoryReverse")
        },
    )
    becomes(shop.archived, sorted(runs))
    clock.jump()
    becomes(lambda: (shop.live(), other.live()), (0, 0))
    return found
