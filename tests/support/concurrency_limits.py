"""Sets and reads concurrency limits through the admin service's JSON form."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import requests

from support.polling import retried, until

TIMEOUT = 30


class Refused(Exception):
    """The server's refusal, with its HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


@dataclass
class Limits:
    """The limits of a namespace.

    A scope is some of `task_queue`, `workflow_type`, `by_fairness_key` and `by_attribute`.
    """

    http: str
    namespace: str = "default"
    key: str = ""

    def call(self, method: str, **fields: Any) -> dict[str, Any]:
        answer = requests.post(
            f"http://{self.http}/everspan.admin.v1.Admin/{method}",
            json={"namespace": self.namespace, **fields},
            headers={"authorization": f"Bearer {self.key}"} if self.key else {},
            timeout=TIMEOUT,
        )
        if not answer.ok:
            raise Refused(answer.status_code, answer.json()["message"])
        return answer.json()

    def set(self, places: int | None, **scope: Any) -> int:
        """Returns the limit's number once it is in force. None stands for unlimited."""
        amount = {"unlimited": True} if places is None else {"places": places}

        def look() -> Any:
            limit = self.call("SetConcurrencyLimit", scope=scope, **amount)
            return not limit.get("isCounting") and limit

        return int(until(look, f"{scope} still counts", TIMEOUT)["number"])

    def override(self, key: str, places: int | None, **scope: Any) -> None:
        self.call("SetConcurrencyLimit", scope=scope, overrides=[{"key": key, "places": places}])

    def remove(self, **scope: Any) -> None:
        self.call("RemoveConcurrencyLimit", scope=scope)

    def all(self) -> list[dict[str, Any]]:
        """Each has its `usage`, unless a shard was too slow."""
        listed = retried(
            lambda: self.call("ListConcurrencyLimits", include_usage=True),
            Refused,
            lambda error: error.status == 503,
        )
        return listed.get("limits", [])

    def gate(self, key: str = "", **scope: Any) -> dict[str, Any]:
        """`holders`, `waiters`, `holderCount` and `waiterCount` of a key."""
        gate = self.call("DescribeConcurrencyLimit", scope=scope, key=key, rows=1000)["gate"]
        counts = {name: int(gate.get(name, 0)) for name in ("holderCount", "waiterCount")}
        return {"holders": [], "waiters": []} | gate | counts

    def await_gate(self, holders: int, waiters: int, key: str = "", **scope: Any) -> dict[str, Any]:
        """The gate, once it has these counts."""

        def look() -> Any:
            gate = self.gate(key, **scope)
            return (gate["holderCount"], gate["waiterCount"]) == (holders, waiters) and gate

        return until(look, lambda: self.gate(key, **scope), TIMEOUT, every=0.02)
