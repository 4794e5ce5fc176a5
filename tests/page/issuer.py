"""An identity provider of the tests' own, with OpenID Connect. It also says wrong things."""

from __future__ import annotations

import base64
import hashlib
import html
import http.server
import json
import pathlib
import secrets
import threading
import time
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qs, unquote_plus, urlencode, urlsplit

from identity import Provider, encoded

CLIENT = "everspan-page"
SECRET = "the client's secret: +/&%"
# How long tokens count, in seconds. The server accepts them for 30 s after their end.
LIFETIME = 300


@dataclass
class Issuer:
    """Knows accounts by their name, with the claims of their tokens."""

    provider: Provider
    accounts: dict[str, dict[str, Any]]
    # Claims of ID tokens and of access tokens that replace the right ones.
    identity: dict[str, Any] = field(default_factory=dict)
    access: dict[str, Any] = field(default_factory=dict)
    # What the provider answers instead of tokens.
    refusal: tuple[int, str] | None = None
    lifetime: int = LIFETIME
    renewed: int = 0
    # How often a refresh token came again. Auth0 ends the sign-in then.
    reused: int = 0
    refresh_bytes: int = 32
    # The ID token of the latest sign-out, if it had one.
    hint: str | None = None
    # Codes with what was asked for them; refresh tokens with their account.
    codes: dict[str, dict[str, str]] = field(default_factory=dict)
    refreshes: dict[str, str] = field(default_factory=dict)
    # Accounts that are signed in, by the browser's cookie.
    sessions: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler(self))
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    @classmethod
    def make(cls, directory: pathlib.Path, **accounts: dict[str, Any]) -> Issuer:
        """One that serves."""
        provider = Provider(directory)
        provider.rotate()
        return cls(provider, accounts)

    @property
    def address(self) -> str:
        """Its name in tokens."""
        return f"http://127.0.0.1:{self.server.server_port}"

    def environment(self, directory: pathlib.Path) -> dict[str, str]:
        """The settings of a server that trusts it."""
        secret = directory / "client.secret"
        secret.write_text(f"{SECRET}\n")
        return {
            "EVERSPAN_OPENID_ISSUER": self.address,
            "EVERSPAN_OPENID_CLIENT_ID": CLIENT,
            "EVERSPAN_OPENID_CLIENT_SECRET_FILE": str(secret),
            "EVERSPAN_AUTH_JWT_KEYS": f"{self.address}/keys",
            "EVERSPAN_AUTH_JWT_AUDIENCES": f"{CLIENT},temporal",
        }

    def close(self) -> None:
        """Answers no more."""
        self.server.shutdown()
        self.server.server_close()

    def discovery(self) -> dict[str, Any]:
        """What it says of itself."""
        return {
            "issuer": self.address,
            "authorization_endpoint": f"{self.address}/authorize",
            "token_endpoint": f"{self.address}/token",
            "end_session_endpoint": f"{self.address}/logout",
            "jwks_uri": f"{self.address}/keys",
        }

    def code(self, account: str, asked: dict[str, str]) -> str:
        """Where the browser of somebody who signed in goes."""
        code = secrets.token_urlsafe()
        self.codes[code] = {**asked, "account": account}
        answer = {"code": code, "state": asked["state"], "iss": self.address}
        return f"{asked['redirect_uri']}?{urlencode(answer)}"

    def tokens(self, account: str, nonce: str | None) -> dict[str, Any]:
        """The tokens of an account."""
        now = int(time.time())
        common = {"sub": account, "iss": self.address, "iat": now, "exp": now + self.lifetime}
        claims = common | self.accounts[account]
        identity = claims | {"aud": CLIENT, "nonce": nonce} | self.identity
        access = claims | {"aud": "temporal"} | self.access
        refresh = secrets.token_urlsafe(self.refresh_bytes)
        self.refreshes[refresh] = account
        return {
            "token_type": "Bearer",
            "id_token": self.provider.token(**identity),
            "access_token": self.provider.token(**access),
            "refresh_token": refresh,
        }

    def answer(self, asked: dict[str, str], authorization: str) -> tuple[int, dict[str, Any]]:
        """What it gives for a code or a refresh token."""
        if self.refusal:
            status, error = self.refusal
            return status, {"error": error} if error else {}
        user = base64.b64decode(authorization.removeprefix("Basic ")).decode()
        if [unquote_plus(part) for part in user.split(":")] != [CLIENT, SECRET]:
            return 401, {"error": "invalid_client"}
        if asked["grant_type"] == "refresh_token":
            # Each token counts once.
            account = self.refreshes.pop(asked["refresh_token"], None)
            if account is None:
                self.reused += 1
                return 400, {"error": "invalid_grant", "error_description": "it was used before"}
            self.renewed += 1
            return 200, self.tokens(account, None)
        begun = self.codes.pop(asked["code"], None)
        verifier = hashlib.sha256(asked["code_verifier"].encode()).digest()
        if (
            begun is None
            or begun["redirect_uri"] != asked["redirect_uri"]
            or begun["code_challenge"] != encoded(verifier)
        ):
            return 400, {"error": "invalid_grant"}
        return 200, self.tokens(begun["account"], begun["nonce"])


def handler(issuer: Issuer) -> type[http.server.BaseHTTPRequestHandler]:
    """Its pages."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def send(self, status: int, text: str, kind: str, **headers: str) -> None:
            body = text.encode()
            self.send_response(status)
            self.send_header("content-type", kind)
            self.send_header("content-length", str(len(body)))
            for name, value in headers.items():
                self.send_header(name.replace("_", "-"), value)
            self.end_headers()
            self.wfile.write(body)

        def lead(self, to: str, **headers: str) -> None:
            self.send(302, "", "text/plain", location=to, **headers)

        def session(self) -> str:
            return self.headers.get("cookie", "").partition("idp=")[2].split(";")[0]

        def do_GET(self) -> None:
            url = urlsplit(self.path)
            asked = {name: values[0] for name, values in parse_qs(url.query).items()}
            if url.path == "/.well-known/openid-configuration":
                self.send(200, json.dumps(issuer.discovery()), "application/json")
            elif url.path == "/keys":
                self.send(200, issuer.provider.key_set().decode(), "application/json")
            elif url.path == "/authorize" and self.session() in issuer.sessions:
                self.lead(issuer.code(issuer.sessions[self.session()], asked))
            elif url.path == "/authorize":
                assert asked["client_id"] == CLIENT and asked["code_challenge_method"] == "S256"
                query = html.escape(url.query)
                names = [*issuer.accounts, "nobody"]
                links = [f"<a href='/enter?account={n}&amp;{query}'>{n}</a>" for n in names]
                page = f"<title>Provider</title><h1>Who are you?</h1>{' '.join(links)}"
                self.send(200, page, "text/html")
            elif url.path == "/enter" and asked["account"] == "nobody":
                denied = {"error": "access_denied", "error_description": "No consent"}
                answer = urlencode(denied | {"state": asked["state"]})
                self.lead(f"{asked['redirect_uri']}?{answer}")
            elif url.path == "/enter":
                session = secrets.token_urlsafe()
                issuer.sessions[session] = asked["account"]
                cookie = f"idp={session}; Path=/; HttpOnly"
                self.lead(issuer.code(asked["account"], asked), set_cookie=cookie)
            elif url.path == "/logout":
                issuer.hint = asked.get("id_token_hint")
                issuer.sessions.pop(self.session(), None)
                self.lead(asked["post_logout_redirect_uri"])
            else:
                self.send(404, "", "text/plain")

        def do_POST(self) -> None:
            text = self.rfile.read(int(self.headers["content-length"])).decode()
            asked = {name: values[0] for name, values in parse_qs(text).items()}
            status, answer = issuer.answer(asked, self.headers.get("authorization", ""))
            self.send(status, json.dumps(answer), "application/json")

        def log_message(self, *_: Any) -> None:
            pass

    return Handler
