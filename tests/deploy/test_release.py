"""`cargo xtask release`, with a small program that starts this build's server."""

from __future__ import annotations

import os
import pathlib
import re
import struct
import subprocess
import tarfile

import pytest

from support import harness
from support.timing import long_case
from support.tools import needs

pytestmark = pytest.mark.everspan


def release(directory: pathlib.Path, words: str) -> subprocess.CompletedProcess[str]:
    xtask = harness.binary().with_name("xtask")
    if not xtask.exists():
        pytest.skip("xtask is not built")
    command = [xtask, "release", "--out", "out", *words.split()]
    # As under cargo, the compiler's LLVM programs need to find its libraries.
    sysroot = subprocess.check_output(["rustc", "--print", "sysroot"], text=True).strip()
    environment = {"LD_LIBRARY_PATH": f"{sysroot}/lib"} | dict(os.environ)
    return subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, timeout=280
    )


@pytest.fixture
def built(tmp_path: pathlib.Path) -> pathlib.Path:
    """A directory with binaries. The real one would take minutes to compress."""
    needs("dpkg-deb")
    start = f'execv("{harness.binary().resolve()}", words)'
    for name, body in {
        "linux": start,
        "broken": f'strcmp(words[1], "dev") ? {start} : 1',
        "old": 'puts("everspan 0.1.0") < 0',
    }.items():
        source = "".join(f"#include <{header}.h>\n" for header in ("stdio", "string", "unistd"))
        source += f"int main(int count, char **words) {{ return {body}; }}"
        subprocess.run(["cc", "-xc", "-", "-o", tmp_path / name], input=source.encode(), check=True)
    # Only the header of a program for macOS 11 on ARM64.
    header = (0xFEEDFACF, 0x0100000C, 0, 2, 1, 24, 0, 0, 0x32, 24, 1, 11 << 16, 0, 0)
    (tmp_path / "mac").write_bytes(struct.pack("<14I", *header))
    return tmp_path


@pytest.mark.parametrize("kinds", ["npm", long_case("formula wheel deb")])
def test_each_package_runs_the_workflow_or_is_named(built: pathlib.Path, kinds: str) -> None:
    needs("npm")
    done = release(built, f"{kinds} --binary linux --binary mac --url https://example.com/v/")
    assert done.returncode == 0, done.stdout + done.stderr
    sums = [line.split() for line in (built / "out/SHA256SUMS").read_text().splitlines()]
    assert len(sums) == (3 if kinds == "npm" else 6)
    for digest, name in sums:
        if re.search("macos|darwin", name):
            assert f"NOT run   {name}: it needs macOS on aarch64" in done.stdout
        elif re.search("linux|deb", name):
            assert f" s   {name}" in done.stdout
        if name.endswith(".tar.gz"):
            download = f'url "https://example.com/v/{name}"\n      sha256 "{digest}"'
            assert download in (built / "out/everspan.rb").read_text()
    with tarfile.open(built / "out" / sums[0][1]) as archive:
        [member] = [name for name in archive.getnames() if name.endswith("LICENSE-THIRD-PARTY")]
        licences = archive.extractfile(member).read().decode()
    # Of a crate and of a C library in one, but not of the tests' crates.
    assert "Tokio Contributors" in licences and "Daan Leijen" in licences
    assert "proptest" not in licences


@pytest.mark.long
def test_a_package_whose_server_does_not_start_fails_the_release(built: pathlib.Path) -> None:
    done = release(built, "tarball --binary broken")
    assert done.returncode == 1 and "FAILED    everspan-" in done.stdout


def test_mistakes_are_refused(built: pathlib.Path) -> None:
    (built / "text").write_text("#!/bin/sh\n")
    for words, message in {
        "rpm": '"rpm" is not known',
        "--target windows": '"windows" is not known',
        "--target macos-aarch64": "only a Mac",
        "--binary": "--binary needs a value",
        "--binary text": "text is no program",
        "--binary linux --binary old": "old is a second binary for linux-",
        "binary --binary old": 'old is "everspan 0.1.0"',
        "deb --binary mac": "deb: it needs a binary for Linux",
        "formula --binary linux": "formula: it needs --url",
        "formula --binary linux --url https://example.com/#{x}": "is not the URL of a directory",
    }.items():
        done = release(built, words)
        assert done.returncode == 1 and message in done.stderr, done.stderr
