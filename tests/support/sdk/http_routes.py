"""Reads an RPC's HTTP routes from its descriptor."""

from __future__ import annotations

from google.api import annotations_pb2
from google.protobuf.descriptor import MethodDescriptor

METHODS = ("get", "put", "post", "delete", "patch")


def routes(rpc: MethodDescriptor) -> list[tuple[str, str, str]]:
    """Method, path and body of each of an RPC's routes."""
    rule = rpc.GetOptions().Extensions[annotations_pb2.http]
    found = []
    for binding in (rule, *rule.additional_bindings):
        pattern = binding.WhichOneof("pattern")
        if pattern:
            assert pattern in METHODS
            found.append((pattern.upper(), getattr(binding, pattern), binding.body))
    return found
