"""A client and a worker in a thread of their own."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future
from typing import Any, Coroutine, TypeVar

from temporalio.client import Client
from temporalio.converter import DataConverter
from temporalio.worker import Worker

from orders import QUEUE, Order, check_fraud, reserve_stock

T = TypeVar("T")


class Shop:
    """A client and a worker, for tests that are not asynchronous."""

    # The fixture `codec` replaces it.
    converter = DataConverter.default

    def __init__(self, address: str, queue: str = QUEUE, **options: Any) -> None:
        """`options` are the worker's, for other work than orders."""
        self.address = address
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.thread.start()
        self.client = self.do(Client.connect(address, data_converter=self.converter))
        self.worker = self.do(self.hire(queue, options))
        self.working: Future[None] = asyncio.run_coroutine_threadsafe(self.worker.run(), self.loop)

    async def hire(self, queue: str, options: dict[str, Any]) -> Worker:
        """The SDK wants workers to be made on their loop."""
        orders = {"workflows": [Order], "activities": [check_fraud, reserve_stock]}
        return Worker(self.client, task_queue=queue, **(orders | options))

    def do(self, work: Coroutine[Any, Any, T], timeout: float = 60) -> T:
        """Awaits something of the client's."""
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(timeout)

    def start(self, order_id: str, order: dict[str, Any] | None = None, **options: Any) -> str:
        """Starts an order, and gives its run ID."""
        started = self.client.start_workflow(
            Order.run, order or {}, id=order_id, task_queue=QUEUE, **options
        )
        return self.do(started).first_execution_run_id or ""

    def close(self) -> None:
        """Stops the worker."""
        self.do(self.worker.shutdown())
        self.working.result(60)
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
