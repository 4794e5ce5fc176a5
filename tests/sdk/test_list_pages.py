"""A page is empty only if nothing is left: clients take an empty page for the end of a list.

The calls are found in the server's table of RPCs. One that takes a page token needs a line in
`CASES` of support/sdk/pagination.py.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator

import pytest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from support import harness
from support.newer_api import all_rpcs
from support.sdk.pagination import (
    CASES,
    SERVICES,
    Case,
    Tenant,
    read,
    start,
)

pytestmark = pytest.mark.everspan

# Seconds of a search that shards have ended early twice.
LONG = 1.1


def paged() -> list[str]:
    """The RPCs that take a page token."""
    with_token = {m.name for m in all_rpcs() if "next_page_token" in m.input_type.fields_by_name}
    return [method for method in SERVICES if method in with_token]


@pytest.fixture(scope="module")
def own(tmp_path_factory: pytest.TempPathFactory) -> Iterator[harness.Process]:
    """A server that no other test waits for."""
    server = harness.process(tmp_path_factory.mktemp("pages"))
    server.environment = {"EVERSPAN_SHARDS_COUNT": "2"}
    with server:
        yield server


def costly(conditions: int) -> str:
    """A filter that no index serves. Each condition searches the text of each entry."""
    if conditions == 1:
        return "Note = 'wanted'"
    # A plain chain would be deeper than filters may be.
    return f"({costly(conditions // 2)} OR {costly(conditions - conditions // 2)})"


# The server is one cluster, and refuses the old list of deployments. archive/test_read_through.py
# pages the archive.
WITHOUT_PAGES = {"ListClusters", "ListArchivedWorkflowExecutions", "ListDeployments"}


async def fill(tenant: Tenant, case: Case) -> None:
    for name in ("wanted-1", "wanted-2"):
        await case.make(tenant, name, True)
    await asyncio.gather(*(case.make(tenant, f"other-{n}", False) for n in range(case.others)))


def test_each_case_is_of_an_rpc() -> None:
    assert set(CASES) | WITHOUT_PAGES <= set(paged())


@pytest.mark.parametrize("method", paged())
async def test_only_the_last_page_may_be_empty(own: harness.Process, method: str) -> None:
    if method in WITHOUT_PAGES:
        try:
            page = await Tenant(await Client.connect(own.address)).call(method)
        except RPCError as error:
            assert error.status in (RPCStatusCode.UNIMPLEMENTED, RPCStatusCode.INVALID_ARGUMENT)
        else:
            assert not page.next_page_token
        return
    assert method in CASES, f"{method} needs a case in support/sdk/pagination.py"
    case, tenant = CASES[method], await Tenant.new(own, method)
    await fill(tenant, case)
    if not case.searches:
        assert await read(tenant, method, **case.fields) == ["wanted-1", "wanted-2"]
        return
    # However fast the server is, some filter takes it long.
    conditions, took = 8, 0.0
    while took < LONG:
        query, began = costly(conditions), time.monotonic()
        page = await tenant.call(method, query=query)
        took = time.monotonic() - began
        assert getattr(page, case.entries), f"the first page is empty after {took:.1f} s"
        conditions = int(conditions * min(8, 1.3 * LONG / took))
    assert await read(tenant, method, query=query) == ["wanted-1", "wanted-2"]


async def test_a_search_ends_with_its_deadline_and_lets_others_through(
    own: harness.Process,
) -> None:
    """Searches that cannot end in time are errors. Another namespace works while they last."""
    tenant, other = await Tenant.new(own, "searching"), await Tenant.new(own, "working")
    await asyncio.gather(*(start(tenant, f"other-{n}", False) for n in range(400)))
    asked = {"query": costly(500), "seconds": 600}
    searches = [asyncio.create_task(tenant.call("ListWorkflowExecutions", **asked)) for _ in "abc"]
    try:
        with pytest.raises(RPCError) as error:
            await tenant.call("ListWorkflowExecutions", query=costly(500), seconds=1)
        # The client's own deadline may come first.
        assert error.value.status in (RPCStatusCode.DEADLINE_EXCEEDED, RPCStatusCode.CANCELLED)
        await start(other, "wanted-1", True)
        for _ in range(3):
            assert await read(other, "ListWorkflowExecutions") == ["wanted-1"]
        assert not any(search.done() for search in searches)
    finally:
        for search in searches:
            search.cancel()
