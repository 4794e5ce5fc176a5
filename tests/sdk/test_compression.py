"""An answer is compressed only if its request was.

Most gRPC libraries accept gzip unasked. The one for C and Python can then hand a message to its
caller without decompressing it (grpc/grpc#42823).
"""

from __future__ import annotations

import gzip

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client

from support import http2

GET_HISTORY = "/temporal.api.workflowservice.v1.WorkflowService/GetWorkflowExecutionHistory"
INPUT = "much of the same " * 5_000
# HTTP/2's default window is smaller than the smallest response that is compressed.
INITIAL_WINDOW_SIZE, WINDOW_UPDATE, WINDOW = b"\x00\x04", 8, (1 << 20).to_bytes(4, "big")


def call(address: str, request: bytes, is_compressed: bool) -> tuple[bool, bytes]:
    """Accepts gzip. Returns whether the answer is compressed, and its message as it was sent."""
    fields = {":authority": address, "grpc-accept-encoding": "identity,deflate,gzip"}
    if is_compressed:
        fields["grpc-encoding"] = "gzip"
        request = gzip.compress(request)
    message = bytes([is_compressed]) + len(request).to_bytes(4, "big") + request
    answer = b""
    with http2.connect(address) as connection:
        connection.sendall(
            http2.PREFACE
            + http2.frame(http2.SETTINGS, 0, 0, INITIAL_WINDOW_SIZE + WINDOW)
            + http2.frame(WINDOW_UPDATE, 0, 0, WINDOW)
            + http2.frame(http2.HEADERS, http2.END_HEADERS, 1, http2.header(GET_HISTORY, fields))
            + http2.frame(http2.DATA, http2.END_STREAM, 1, message)
        )
        for kind, flags, _, body in http2.frames(connection):
            if kind == http2.DATA:
                answer += body
            if kind == http2.HEADERS and flags & http2.END_STREAM:
                break
    return bool(answer[0]), answer[5:]


@pytest.mark.parametrize("is_compressed", [False, True], ids=["plain", "gzip"])
async def test_an_answer_is_encoded_like_its_request(
    client: Client, server, name: str, is_compressed: bool
) -> None:
    """Both clients get the same history."""
    await client.start_workflow("nobody", INPUT, id=name, task_queue=name)
    request = api.GetWorkflowExecutionHistoryRequest(
        namespace=client.namespace, execution=WorkflowExecution(workflow_id=name)
    )
    is_gzip, message = call(server.address, request.SerializeToString(), is_compressed)
    assert is_gzip == is_compressed
    answer = api.GetWorkflowExecutionHistoryResponse.FromString(
        gzip.decompress(message) if is_gzip else message
    )
    started = answer.history.events[0].workflow_execution_started_event_attributes
    assert started.input.payloads[0].data.decode() == f'"{INPUT}"'
