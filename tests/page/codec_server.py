"""A codec that encrypts payloads, and its server for browsers."""

from __future__ import annotations

import hashlib
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Sequence

from google.protobuf import json_format
from temporalio.api.common.v1 import Payload, Payloads
from temporalio.converter import (
    DataConverter,
    DefaultFailureConverterWithEncodedAttributes,
    PayloadCodec,
)

ENCRYPTED = b"binary/encrypted"
NONCE = 12


def masked(nonce: bytes, data: bytes) -> bytes:
    mask = hashlib.shake_128(nonce).digest(len(data))
    return bytes(a ^ b for a, b in zip(data, mask, strict=True))


def encrypt(payload: Payload) -> Payload:
    """As with a real cipher, no two results are the same."""
    nonce = os.urandom(NONCE)
    data = nonce + masked(nonce, payload.SerializeToString())
    return Payload(metadata={"encoding": ENCRYPTED}, data=data)


def decrypt(payload: Payload) -> Payload:
    if payload.metadata.get("encoding") != ENCRYPTED:
        return payload
    return Payload.FromString(masked(payload.data[:NONCE], payload.data[NONCE:]))


class Cipher(PayloadCodec):
    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [encrypt(payload) for payload in payloads]

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [decrypt(payload) for payload in payloads]


ENCRYPTING = DataConverter(
    payload_codec=Cipher(), failure_converter_class=DefaultFailureConverterWithEncodedAttributes
)


class CodecHandler(BaseHTTPRequestHandler):
    server: CodecServer

    def reply(self, status: int, body: str = "") -> None:
        self.send_response(status)
        self.send_header("access-control-allow-origin", self.headers["origin"])
        self.send_header("access-control-allow-headers", "content-type, x-namespace, authorization")
        self.send_header("access-control-allow-credentials", "true")
        self.end_headers()
        self.wfile.write(body.encode())

    def do_OPTIONS(self) -> None:
        self.reply(200)

    def do_POST(self) -> None:
        self.server.last_headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(self.headers["content-length"]))
        given = json_format.Parse(body, Payloads()).payloads
        if self.server.refusal or any("lost-key" in payload.metadata for payload in given):
            return self.reply(self.server.refusal or 400)
        made = map({"/encode": encrypt, "/decode": decrypt}[self.path], given)
        self.reply(200, json_format.MessageToJson(Payloads(payloads=made)))

    def log_message(self, *_: Any) -> None:
        pass


class CodecServer(ThreadingHTTPServer):
    """It refuses a batch in which a payload has the metadata `lost-key`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), CodecHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        # A status with which it answers every call.
        self.refusal = 0
        self.last_headers: dict[str, str] = {}
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_: Any) -> None:
        self.shutdown()
        self.server_close()
