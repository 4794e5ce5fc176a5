"""A token counts only from an issuer that a setting names, and with a key of that issuer."""

from __future__ import annotations

import contextlib
import pathlib
import threading
from typing import Iterator

import requests
from identity import AUDIENCE, Provider

from support.harness import Process, process
from support.polling import until

UNASSIGNED = "these JWT keys are trusted for every listed issuer: specify theirs in auth.jwt_keys"
WORKERS = "https://workers.test"


def provider(directory: pathlib.Path) -> tuple[Provider, pathlib.Path]:
    """A provider, and a file with its key. All of them give their key the same ID."""
    own = Provider(directory / "default")
    own.rotate()
    (directory / "keys.json").write_bytes(own.key_set())
    return own, directory / "keys.json"


@contextlib.contextmanager
def serving(directory: pathlib.Path, **settings: str) -> Iterator[Process]:
    """A server with these settings."""
    server = process(directory)
    settings = {"auth_jwt_audiences": AUDIENCE} | settings
    server.environment = {f"EVERSPAN_{name.upper()}": value for name, value in settings.items()}
    with server:
        yield server


def refusal(server: Process, signer: Provider, issuer: str) -> str:
    """Why the server refuses a token; empty if it accepts it."""
    headers = {"authorization": f"Bearer {signer.token('system:admin', iss=issuer)}"}
    answer = requests.get(f"http://{server.http}/api/v1/namespaces", headers=headers, timeout=20)
    assert answer.status_code in (200, 403), answer.text
    return "" if answer.ok else answer.json()["message"]


def warnings(server: Process, words: str) -> list[str]:
    """The lines of the log with these words."""
    return [line for line in server.log.read_text().splitlines() if words in line]


def test_another_tenant_of_the_provider_is_refused(tmp_path: pathlib.Path) -> None:
    """One key signs for all tenants, as at Entra ID. Nobody signs in, so nobody asks the issuer."""
    entra, keys = provider(tmp_path)
    ours, theirs = "https://entra.test/ours/v2.0", "https://entra.test/theirs/v2.0"
    settings = {"auth_jwt_keys": str(keys), "openid_issuer": ours, "openid_client_id": "page"}
    with serving(tmp_path, **settings) as server:
        assert refusal(server, entra, ours) == ""
        assert f'"{theirs}" is not in auth.jwt_issuers' in refusal(server, entra, theirs)


def test_a_token_of_another_application_is_refused(tmp_path: pathlib.Path) -> None:
    """The audience defaults to the web UI's client ID. Without that, the server does not start."""
    signer, keys = provider(tmp_path)
    server = process(tmp_path)
    server.environment = {"EVERSPAN_AUTH_JWT_KEYS": str(keys)}
    server.spawn()
    assert server.ends() == 1
    assert "auth.jwt_issuers and auth.jwt_audiences must list" in server.tail()
    for client, is_accepted in [("wiki", False), (AUDIENCE, True)]:
        page = {"openid_issuer": WORKERS, "openid_client_id": client}
        with serving(tmp_path, auth_jwt_keys=str(keys), auth_jwt_audiences="", **page) as server:
            assert (refusal(server, signer, WORKERS) == "") == is_accepted


def test_workers_of_a_second_issuer(tmp_path: pathlib.Path) -> None:
    """They work only once a setting names their issuer."""
    (people, _), (workers, keys) = provider(tmp_path / "people"), provider(tmp_path / "workers")
    address = people.serve()
    issuer = address.removesuffix("/jwks.json")
    page = {"openid_issuer": issuer, "openid_client_id": "page"}
    everyone = [issuer, WORKERS, "https://other.test"]
    both = f"{address},{keys}"
    cases = [
        # Settings; for whom the keys of people and of workers vouch.
        ({"auth_jwt_keys": both} | page, [issuer], [issuer]),
        ({"auth_jwt_keys": both, "auth_jwt_issuers": WORKERS} | page, [issuer], everyone[:2]),
        ({"auth_jwt_keys": f"{both} -> {WORKERS}"} | page, [issuer], [WORKERS]),
    ]
    for number, (settings, of_people, of_workers) in enumerate(cases):
        (tmp_path / str(number)).mkdir()
        with serving(tmp_path / str(number), **settings) as server:
            for signer, wanted in [(people, of_people), (workers, of_workers)]:
                refusals = {name: refusal(server, signer, name) for name in everyone}
                assert [name for name, why in refusals.items() if not why] == wanted, settings
                assert all("auth.jwt_" in why for why in refusals.values() if why), refusals
    people.close()


def test_keys_of_no_named_issuer_get_a_warning(tmp_path: pathlib.Path) -> None:
    """There is none if the keys can only be those of the one issuer."""
    (_, first), (signer, second) = provider(tmp_path / "first"), provider(tmp_path / "second")
    other = "https://other.test"
    cases = [
        # Keys; listed issuers; whether the second keys vouch for workers; entries with a warning.
        (f"{first} -> {WORKERS},{second}", "", True, [second]),
        (f"{first},{second}", f"{WORKERS},{other}", True, [first, second]),
        (f"{first},{second}", WORKERS, True, []),
        (f"{first} -> {WORKERS},{second} -> {other}", "", False, []),
    ]
    for number, (keys, listed, vouches, warned) in enumerate(cases):
        (tmp_path / str(number)).mkdir()
        settings = {"auth_jwt_keys": keys} | ({"auth_jwt_issuers": listed} if listed else {})
        with serving(tmp_path / str(number), **settings) as server:
            assert (refusal(server, signer, WORKERS) == "") == vouches, settings
            lines = warnings(server, UNASSIGNED)
            assert len(lines) == len(warned), lines
            assert all(str(source) in line for source, line in zip(warned, lines, strict=True))


def test_a_trailing_slash_counts_only_in_the_list(tmp_path: pathlib.Path) -> None:
    """After an arrow, both forms name the same issuer."""
    signer, keys = provider(tmp_path)
    cases = [
        ({"auth_jwt_keys": f"{keys} -> {WORKERS}"}, True),
        ({"auth_jwt_keys": str(keys), "auth_jwt_issuers": WORKERS}, False),
    ]
    for number, (settings, accepts) in enumerate(cases):
        (tmp_path / str(number)).mkdir()
        with serving(tmp_path / str(number), **settings) as server:
            assert (refusal(server, signer, f"{WORKERS}/") == "") == accepts, settings


def test_a_new_key_has_the_id_of_another_issuer_s(tmp_path: pathlib.Path) -> None:
    """The server fetches it, although it knows a key with this ID."""
    (_, keys), late = provider(tmp_path / "first"), Provider(tmp_path / "default")
    with serving(
        tmp_path, auth_jwt_keys=f"{late.serve()},{keys}", auth_jwt_issuers=WORKERS
    ) as server:
        late.rotate()
        until(lambda: refusal(server, late, WORKERS) == "", server.tail)
    late.close()


def test_a_silent_url_delays_no_other_key(tmp_path: pathlib.Path) -> None:
    """The first token for which the server fetches keys is accepted."""
    silent, sound = provider(tmp_path / "silent")[0], provider(tmp_path / "sound")[0]
    ended = threading.Event()

    def is_accepted() -> bool:
        why = refusal(server, sound, WORKERS)
        assert not why or silent.asked == 1, why
        return not why

    with serving(
        tmp_path, auth_jwt_keys=f"{silent.serve()},{sound.serve()}", auth_jwt_issuers=WORKERS
    ) as server:
        silent.key_set = lambda: ended.wait() and b""
        sound.rotate()
        try:
            until(is_accepted, server.tail)
            assert warnings(server, "the JWT signing keys cannot be read") == []
        finally:
            ended.set()
            silent.close()
            sound.close()
