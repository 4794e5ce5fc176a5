"""Stands between the command and a server, so that a test can act at a chosen call."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc

# Gets the name of an RPC and its answer before the caller does. May return another answer.
Answered = Callable[[str, bytes], bytes | None]
CALL_SECONDS_MAX = 120


class Unauthorized(Exception):
    """Raised instead of an answer, it gives the caller PERMISSION_DENIED."""


class Relay(grpc.GenericRpcHandler):
    """Passes calls on."""

    def __init__(self, channel: grpc.Channel, answered: Answered) -> None:
        self.channel = channel
        self.answered = answered

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        def pass_on(request: bytes, context: grpc.ServicerContext) -> bytes:
            key = [entry for entry in details.invocation_metadata if entry[0] == "authorization"]
            try:
                call = self.channel.unary_unary(details.method)
                answer = call(request, min(context.time_remaining(), CALL_SECONDS_MAX), key)
            except grpc.RpcError as error:
                context.set_trailing_metadata(error.trailing_metadata())
                context.abort(error.code(), error.details())
            try:
                return self.answered(details.method.rpartition("/")[2], answer) or answer
            except Unauthorized:
                context.abort(grpc.StatusCode.PERMISSION_DENIED, "Request unauthorized.")

        return grpc.unary_unary_rpc_method_handler(pass_on)


@contextmanager
def relay(address: str, answered: Answered) -> Iterator[str]:
    """The address of a relay to the server at `address`."""
    with grpc.insecure_channel(address) as channel, ThreadPoolExecutor(16) as threads:
        server = grpc.server(threads, handlers=[Relay(channel, answered)])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            server.stop(None).wait()
