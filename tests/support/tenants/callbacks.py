"""Sends a completion callback with a given token."""

from __future__ import annotations

from temporalio.api.enums.v1 import CallbackState

from support.polling import until
from tenant import Answer, Tenant, as_text
from things import CALLBACK_HEADER, Ids, Things, command


def by_callback(tenant: Tenant, ids: Ids) -> Answer:
    """A workflow that has the token in a callback closes."""
    sender = Things(tenant)
    header = {CALLBACK_HEADER: as_text(ids["callback_token"])}
    sender.started(completion_callbacks=[{"nexus": {"url": "temporal://system", "header": header}}])
    sender.respond(command("complete_workflow_execution", result=tenant.payloads))
    ended = (CallbackState.CALLBACK_STATE_SUCCEEDED, CallbackState.CALLBACK_STATE_FAILED)
    [callback] = until(
        lambda: [c for c in sender.describe().callbacks if c.state in ended], "the callback"
    )
    return Answer(
        "OK" if callback.state == ended[0] else "FAILED", str(callback.last_attempt_failure)
    )
