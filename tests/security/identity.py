"""An identity provider that only the tests know: it signs tokens, and shows its keys by HTTP."""

from __future__ import annotations

import base64
import contextlib
import gzip
import http.server
import json
import pathlib
import re
import socket
import socketserver
import ssl
import threading
import time
from dataclasses import dataclass, field
from typing import Any

from support.certificates import openssl

ISSUER, AUDIENCE = "https://provider.test", "temporal"
# The settings of a server that accepts the default claims of a token.
CLAIMS = {"EVERSPAN_AUTH_JWT_ISSUERS": ISSUER, "EVERSPAN_AUTH_JWT_AUDIENCES": AUDIENCE}


def encoded(raw: bytes) -> str:
    """As tokens and keys have bytes."""
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


@dataclass
class SigningKey:
    """A private key with its ID."""

    id: str
    algorithm: str
    file: pathlib.Path

    @classmethod
    def make(cls, directory: pathlib.Path, name: str, algorithm: str = "RS256") -> SigningKey:
        """A new one, of RSA or of the curve P-256."""
        file = directory / f"{name}.pem"
        kind = {
            "RS256": ("RSA", "-pkeyopt", "rsa_keygen_bits:2048"),
            "ES256": ("EC", "-pkeyopt", "ec_paramgen_curve:P-256"),
        }
        openssl("genpkey", "-algorithm", *kind[algorithm], "-out", file)
        return cls(name, algorithm, file)

    def public(self) -> dict[str, str]:
        """The key as a key set has it."""
        head = {"kid": self.id, "alg": self.algorithm, "use": "sig"}
        if self.algorithm == "RS256":
            modulus = openssl("rsa", "-in", self.file, "-noout", "-modulus").decode()
            number = bytes.fromhex(modulus.strip().split("=")[1])
            return head | {"kty": "RSA", "n": encoded(number), "e": "AQAB"}
        text = openssl("ec", "-in", self.file, "-noout", "-text").decode()
        found = re.search(r"pub:\s*([0-9a-f:\s]+)", text)
        assert found is not None
        point = bytes.fromhex(re.sub(r"[:\s]", "", found[1]))
        return head | {
            "kty": "EC",
            "crv": "P-256",
            "x": encoded(point[1:33]),
            "y": encoded(point[33:65]),
        }

    def sign(self, message: bytes) -> bytes:
        """A signature in the form that tokens have."""
        signature = openssl("dgst", "-sha256", "-sign", self.file, stdin=message)
        if self.algorithm == "RS256":
            return signature
        # ASN.1: a sequence of two numbers.
        first = signature[4 : 4 + signature[3]]
        second = signature[6 + signature[3] :]
        return b"".join(number[-32:].rjust(32, b"\0") for number in (first, second))


@dataclass
class Provider:
    """Signs tokens with the first of its keys, and shows all of them."""

    directory: pathlib.Path
    keys: list[SigningKey] = field(default_factory=list)
    asked: int = 0
    _server: http.server.ThreadingHTTPServer | None = None

    def rotate(self, algorithm: str = "RS256") -> None:
        """Signs with a new key from now on."""
        self.directory.mkdir(parents=True, exist_ok=True)
        name = f"{self.directory.name}-{len(self.keys) + 1}"
        self.keys.insert(0, SigningKey.make(self.directory, name, algorithm))

    def key_set(self) -> bytes:
        """What the address and the file have."""
        return json.dumps({"keys": [key.public() for key in self.keys]}).encode()

    def token(self, *permissions: str, **claims: Any) -> str:
        """A token that is good for an hour, if the claims do not say otherwise."""
        now = int(time.time())
        body = {"sub": "somebody", "iat": now, "exp": now + 3600, "permissions": list(permissions)}
        body |= {"iss": ISSUER, "aud": AUDIENCE}
        body |= {name: value for name, value in claims.items() if name != "header"}
        key = self.keys[0]
        head = {"alg": key.algorithm, "typ": "JWT", "kid": key.id} | claims.get("header", {})
        message = ".".join(encoded(json.dumps(part).encode()) for part in (head, body))
        return f"{message}.{encoded(key.sign(message.encode()))}"

    def serve(
        self, name: str = "jwks.json", shown: tuple[pathlib.Path, pathlib.Path] | None = None
    ) -> str:
        """Shows the keys at an address, which it gives. `moved.json` leads to a compressed answer.
        With a certificate and its key, it uses TLS."""
        provider = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                provider.asked += 1
                answer = provider.key_set()
                path = self.path.split("?")[0]
                if path == "/moved.json":
                    self.send_response(302)
                    self.send_header("location", "/packed.json")
                    answer = b""
                elif path == "/packed.json":
                    self.send_response(200)
                    self.send_header("content-encoding", "gzip")
                    answer = gzip.compress(answer)
                else:
                    self.send_response(200 if path == "/jwks.json" else 404)
                self.send_header("content-length", str(len(answer)))
                self.end_headers()
                self.wfile.write(answer)

            def log_message(self, *_: Any) -> None:
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if shown:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*shown)
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return f"http://127.0.0.1:{self._server.server_port}/{name}"

    def close(self) -> None:
        """Shows them no more."""
        if self._server is not None:
            self._server.shutdown()
            self._server.server_close()


class Proxy(socketserver.ThreadingTCPServer):
    """A proxy for HTTPS on the loopback interface. It leads to one port there, whatever name it is
    asked for."""

    daemon_threads = True

    def __init__(self, port: int) -> None:
        asked: list[str] = []

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                asked.append(self.rfile.readline().decode().strip())
                while self.rfile.readline().strip():
                    pass
                with socket.create_connection(("127.0.0.1", port), timeout=20) as target:
                    self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                    back = threading.Thread(target=pump, args=(target, self.connection))
                    back.start()
                    pump(self.connection, target)
                    back.join()

        super().__init__(("127.0.0.1", 0), Handler)
        self.asked = asked
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @property
    def address(self) -> str:
        """What HTTPS_PROXY names."""
        return f"http://127.0.0.1:{self.server_address[1]}"


def pump(source: socket.socket, target: socket.socket) -> None:
    """Passes bytes on until there are no more."""
    with contextlib.suppress(OSError):
        while data := source.recv(4096):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
