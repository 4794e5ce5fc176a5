"""Stands between the command and a server, so that a test can act at a chosen call."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc


class Relay(grpc.GenericRpcHandler):
    """Passes calls on. `answered` gets the name of each RPC before the caller gets its answer."""

    def __init__(self, channel: grpc.Channel, answered: Callable[[str], None]) -> None:
        self.channel = channel
        self.answered = answered

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        def pass_on(request: bytes, context: grpc.ServicerContext) -> bytes:
            try:
                answer = self.channel.unary_unary(details.method)(request)
            except grpc.RpcError as error:
                context.set_trailing_metadata(error.trailing_metadata())
                context.abort(error.code(), error.details())
            self.answered(details.method.rpartition("/")[2])
            return answer

        return grpc.unary_unary_rpc_method_handler(pass_on)


@contextmanager
def relay(address: str, answered: Callable[[str], None]) -> Iterator[str]:
    """The address of a relay to the server at `address`."""
    with grpc.insecure_channel(address) as channel, ThreadPoolExecutor(16) as threads:
        server = grpc.server(threads, handlers=[Relay(channel, answered)])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            server.stop(None).wait()
