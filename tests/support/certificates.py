"""Certificates of authorities that only the tests know, made with openssl."""

from __future__ import annotations

import pathlib
import ssl
import subprocess
from collections.abc import Sequence

from support.tools import needs

CURVE = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")


def openssl(*arguments: str | pathlib.Path, stdin: bytes | None = None) -> bytes:
    """Runs a command of openssl, and gives what it printed."""
    words = [needs("openssl"), *map(str, arguments)]
    done = subprocess.run(words, input=stdin, capture_output=True, timeout=60)
    assert done.returncode == 0, f"{words}: {done.stderr.decode()}"
    return done.stdout


class Authority:
    """An authority with its files in a directory of its own."""

    def __init__(self, directory: pathlib.Path) -> None:
        directory.mkdir(parents=True)
        self.directory = directory
        self.certificate = directory / "ca.pem"
        self._key = directory / "ca.key"
        self._issued = 0
        openssl(
            *("req", "-x509", "-days", "2", *CURVE, "-subj", "/CN=authority"),
            *("-addext", "keyUsage=critical,keyCertSign"),
            *("-keyout", self._key, "-out", self.certificate),
        )

    def issue(
        self,
        subject: str,
        days: int = 2,
        names: Sequence[str] = ("localhost",),
        address: str = "127.0.0.1",
        usage: str = "serverAuth, clientAuth",
    ) -> tuple[pathlib.Path, pathlib.Path]:
        """A certificate and its key, for servers on this machine and for clients. The subject is a
        common name, or all of one as in `/O=Acme/CN=worker`."""
        self._issued += 1
        stem = self.directory / f"issued-{self._issued}"
        certificate, key = stem.with_suffix(".pem"), stem.with_suffix(".key")
        request, extensions = stem.with_suffix(".csr"), stem.with_suffix(".ext")
        subject = subject if subject.startswith("/") else f"/CN={subject}"
        openssl("req", *CURVE, "-subj", subject, "-keyout", key, "-out", request)
        extensions.write_text(
            f"subjectAltName = IP:{address}, {', '.join(f'DNS:{name}' for name in names)}\n"
            f"extendedKeyUsage = {usage}\n"
        )
        openssl(
            *("x509", "-req", "-in", request, "-CA", self.certificate, "-CAkey", self._key),
            *("-CAcreateserial", "-days", str(days), "-extfile", extensions, "-out", certificate),
        )
        return certificate, key


def node_files(directory: pathlib.Path, authority: Authority | None = None) -> pathlib.Path:
    """What cluster.tls names: an authority, and a certificate for nodes on this machine."""
    authority = authority or Authority(directory / "authority")
    certificate, key = authority.issue("node")
    directory.mkdir(exist_ok=True)
    for name, source in (
        ("ca.crt", authority.certificate),
        ("tls.crt", certificate),
        ("tls.key", key),
    ):
        (directory / name).write_bytes(source.read_bytes())
    return directory


def presented(address: str) -> str:
    """The certificate that a port shows now."""
    host, port = address.rsplit(":", 1)
    return ssl.get_server_certificate((host, int(port)), timeout=20)
