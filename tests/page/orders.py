"""Workflows for the page to show, and their activities."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

QUEUE = "orders"


@activity.defn
async def check_fraud(customer: str) -> dict[str, float]:
    """Always works."""
    return {"score": 0.04}


@activity.defn
async def reserve_stock(items: int) -> None:
    """Never works."""
    raise ApplicationError("connection refused", type="StockError")


@workflow.defn
class Order:
    """Checks, waits for a word, and sends back what it got."""

    def __init__(self) -> None:
        self.address = ""

    @workflow.run
    async def run(self, order: dict[str, Any]) -> str:
        """Waits for the address."""
        await workflow.execute_activity(
            check_fraud, "c-20418", start_to_close_timeout=timedelta(seconds=30)
        )
        if order.get("fails"):
            message = "refund exceeds the payment" + order.get("remark", "")
            raise ApplicationError(message, type="AmountError")
        if order.get("raises"):
            raise ValueError(order["raises"])
        if order.get("reserves"):
            await workflow.execute_activity(
                reserve_stock,
                2,
                start_to_close_timeout=timedelta(seconds=30),
                retry_policy=RetryPolicy(
                    initial_interval=timedelta(milliseconds=10),
                    backoff_coefficient=1000,
                    maximum_interval=timedelta(hours=1),
                ),
            )
        if order.get("sleeps"):
            await workflow.sleep(timedelta(hours=1), summary=order["sleeps"])
        await workflow.wait_condition(lambda: self.address != "")
        return self.address

    @workflow.signal
    def address_changed(self, street: str) -> None:
        """Ends the wait."""
        self.address = street

    @workflow.update
    async def add(self, items: int) -> int:
        """Answers."""
        return items + 1

    @workflow.query
    def state(self) -> str:
        """Where it is."""
        return f"waits for an address, has {self.address!r}"
