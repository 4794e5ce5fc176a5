"""Installs each package of a release in a temporary directory, and runs the README's workflow.

`cargo xtask release` runs this with the path of its SHA256SUMS. Packages for Linux on another
processor run under qemu. Nothing is installed into this machine's own system.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import pathlib
import platform
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import traceback
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

import containers
from readme_client import ReadmeClient
from support.polling import until

Path = pathlib.Path
Command = list[str | Path]

# Installs the package $1 in a copy-on-write view of this system. All changes land in ./root.
INSTALL_DEB = """
mkdir root work view
mount -t overlay overlay -o "lowerdir=/,upperdir=$PWD/root,workdir=$PWD/work" view || exit 77
mount -t tmpfs tmpfs view/run
cp "$1" view/run/everspan.deb
shift
chroot view dpkg "$@" --install /run/everspan.deb
"""


class NotHere(Exception):
    """This machine cannot run a trial."""


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=600)


def need(program: str) -> str:
    if not shutil.which(program):
        raise NotHere(f"{program} is not installed")
    return program


def machine_of(name: str) -> str:
    return "aarch64" if re.search("aarch64|arm64", name) else "x86_64"


@dataclass
class Package:
    file: Path

    @property
    def is_foreign(self) -> bool:
        return machine_of(self.file.name) != machine_of(platform.machine())

    def emulator(self, libraries: Path | None = None) -> Command:
        """What stands before the package's program in a command."""
        is_for_mac = bool(re.search("macos|darwin", self.file.name))
        machine = machine_of(self.file.name)
        if is_for_mac != (sys.platform == "darwin") or (is_for_mac and self.is_foreign):
            raise NotHere(f"it needs {'macOS' if is_for_mac else 'Linux'} on {machine}")
        if not self.is_foreign:
            return []
        libraries = libraries or Path(f"/usr/{machine}-linux-gnu")
        if not libraries.exists():
            raise NotHere(f"{libraries} is missing; Debian has it in libc6-ARCH-cross")
        # The processor has only the first instructions of ARM64, as in a Raspberry Pi 4.
        processor = ["-cpu", "cortex-a72"] if machine == "aarch64" else []
        return [need(f"qemu-{machine}"), *processor, "-L", libraries]


@contextlib.contextmanager
def server(program: Command, directory: Path) -> Iterator[ReadmeClient]:
    """`everspan dev`, with its data in `directory`. The end of the block kills it."""
    with socket.create_server(("127.0.0.1", 0)) as a, socket.create_server(("127.0.0.1", 0)) as b:
        port, http = a.getsockname()[1], b.getsockname()[1]
    command = [*program, "dev", "--ip=127.0.0.1", f"--port={port}", f"--http-port={http}"]
    log, variables = directory / "server.log", {"PATH": os.environ["PATH"], "HOME": Path.home()}
    with log.open("w") as file:
        process = subprocess.Popen(command, cwd=directory, env=variables, stdout=file, stderr=file)
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def is_ready() -> bool:
        with contextlib.suppress(OSError), browser.open(f"http://127.0.0.1:{http}/readyz", None, 9):
            return True
        return False

    try:
        until(lambda: process.poll() is not None or is_ready(), log.read_text, timeout=120)
        assert process.poll() is None, log.read_text()
        yield ReadmeClient(f"127.0.0.1:{port}")
    finally:
        process.kill()
        process.wait()
    assert not is_ready(), "the server has outlived its command"


def install_tarball(package: Package, directory: Path) -> Path:
    run("tar", "-xzf", package.file, "-C", directory)
    return directory / package.file.name.removesuffix(".tar.gz") / "everspan"


def install_wheel(package: Package, directory: Path) -> Path:
    flags = ["--no-index", "--disable-pip-version-check", "--root-user-action=ignore"]
    if package.is_foreign:
        flags += ["--only-binary=:all:", "--platform", package.file.stem.rpartition("-")[2]]
    run(sys.executable, "-m", "pip", "install", *flags, "--target", directory, package.file)
    return directory / "bin/everspan"


def install_npm(package: Package, directory: Path) -> Path:
    name, rest = re.fullmatch(r"npm-(everspan-\w+-\w+)-(.*)", package.file.name).groups()
    flags = ["--offline", "--no-audit", "--loglevel=error", f"--cache={directory}/cache"]
    flags += ["--force"] if package.is_foreign else []
    selector = package.file.with_name(f"npm-everspan-{rest}")
    run(need("npm"), "install", *flags, "--prefix", directory, selector, package.file)
    # The command selects the binary for the processor of Node.js.
    return directory / "node_modules" / (name if package.is_foreign else ".bin") / "everspan"


def install_deb(package: Package, directory: Path) -> Path:
    flags = ["--force-architecture", "--force-depends"] if package.is_foreign else []
    isolated = ["unshare", "--mount", "--net"]
    is_installed = subprocess.run([*isolated, "true"], capture_output=True).returncode == 0
    if is_installed:
        command = [*isolated, "sh", "-ec", INSTALL_DEB, "sh", package.file, *flags]
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
        assert done.returncode in (0, 77), done.stdout + done.stderr
        is_installed = done.returncode == 0
    if not is_installed:
        print(f"NOT run   the scripts of {package.file.name}: they need root and overlayfs")
        run("dpkg-deb", "--extract", package.file, directory / "root")
    return directory / "root/usr/bin/everspan"


def try_package(install: Callable[..., Path], package: Package, directory: Path) -> None:
    program = [*package.emulator(), install(package, directory)]
    assert any(directory.rglob("LICENSE-THIRD-PARTY")), "the dependencies' licences are missing"
    with server(program, directory) as client:
        client.run()


def try_image(package: Package, directory: Path) -> None:
    if reason := containers.obstacle():
        raise NotHere(reason)
    with containers.engine() as engine:
        files = containers.Files(engine, f"docker-archive:{package.file}")
        assert files.image["architecture"] in package.file.name
        if package.is_foreign:
            # Only the kernel could start qemu in a container. This uses the image's libraries.
            program = [*package.emulator(files.root), files.root / "usr/local/bin/everspan"]
            with server(program, directory) as client:
                client.run()
        else:
            with containers.Container(
                files, directory / "volume", containers.ANONYMOUS
            ).started() as container:
                container.wait_until_healthy()
                ReadmeClient("127.0.0.2:7233", engine.enter).run()


def try_kills(archives: list[Package], directory: Path) -> None:
    """Each server finishes the workflow that the last one left open, and reads the older ones."""
    programs = [[*one.emulator(), install_tarball(one, directory)] for one in archives]
    for life, program in enumerate(programs):
        with server(program, directory) as client:
            for earlier in range(life):
                client.finish(f"life-{earlier}")
            client.start(f"life-{life}")


def not_here(reason: str, _directory: Path) -> None:
    raise NotHere(reason)


def trials(packages: list[Package]) -> Iterator[tuple[str, Callable[[Path], None]]]:
    installers = {".gz": install_tarball, ".whl": install_wheel, ".deb": install_deb}
    archives = {}
    for package in packages:
        name, install = package.file.name, installers.get(package.file.suffix)
        if name.startswith("image-"):
            yield name, partial(try_image, package)
        elif install:
            yield name, partial(try_package, install, package)
        elif re.match("npm-everspan-[a-z]", name):
            yield name, partial(try_package, install_npm, package)
        elif name.endswith(".rb"):
            yield name, partial(not_here, "it needs Homebrew, and the archives at their URL")
        elif not name.startswith("npm-"):
            yield name, partial(not_here, "it needs Kubernetes, and the image in a registry")
        if found := re.search(r"((linux|macos)-\w+)\.tar\.gz", name):
            archives[found[1]] = package
    for name, archive in archives.items():
        yield f"a kill and a restart on {name}", partial(try_kills, [archive, archive])
    intel, arm = archives.get("linux-x86_64"), archives.get("linux-aarch64")
    name = "a data directory from x86-64 to ARM64, and back"
    if intel and arm:
        yield name, partial(try_kills, [intel, arm, intel])
    else:
        yield name, partial(not_here, "it needs both archives for Linux")


def main(sums: Path) -> int:
    packages, failures = [], 0
    for digest, name in map(str.split, sums.read_text().splitlines()):
        file = sums.with_name(name)
        assert hashlib.sha256(file.read_bytes()).hexdigest() == digest, f"{name} has changed"
        packages.append(Package(file))
    print("From the package to the workflow's result; other processors run under qemu:")
    for name, trial in trials(packages):
        with tempfile.TemporaryDirectory(prefix="everspan-package-") as directory:
            began = time.monotonic()
            try:
                trial(Path(directory))
                print(f"{time.monotonic() - began:5.1f} s   {name}")
            except NotHere as reason:
                print(f"NOT run   {name}: {reason}")
            except Exception:
                print(f"FAILED    {name}\n{traceback.format_exc()}")
                failures += 1
    return 1 if failures else 0


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    sys.exit(main(Path(sys.argv[1]).resolve()))
