"""Outside programs that some tests need. Tests never install or compile them.

A missing program skips its tests, with the command that installs it. In CI, skips.py fails them.
"""

from __future__ import annotations

import os
import pathlib
import shutil

import pytest

APT = "apt-get install"
CONDA = "micromamba install -c conda-forge"
INSTALL = {
    "buildah": f"{APT} buildah",
    "chromium": f"{APT} chromium-headless-shell",
    "dpkg-deb": f"{APT} dpkg",
    "etcd": f"{CONDA} etcd=3.4.16",
    "go": f"{CONDA} go",
    "helm": f"{CONDA} kubernetes-helm=4.2.0",
    "ip": f"{APT} iproute2",
    "kube-apiserver": f"{CONDA} kubernetes-server=1.34.3",
    "kube-controller-manager": f"{CONDA} kubernetes-server=1.34.3",
    "mvn": "https://maven.apache.org/install.html, with Java 25",
    "node": f"{CONDA} nodejs",
    "npm": f"{CONDA} nodejs",
    "openssl": f"{APT} openssl",
    "prometheus": f"{APT} prometheus",
    "promtool": f"{APT} prometheus",
    "rclone": f"{CONDA} rclone=1.73.3",
    "temporal": f"{CONDA} temporalio-cli=1.7.0",
    "weed": f"{CONDA} seaweedfs=4.18",
    "zstd": f"{APT} zstd",
}
# Variables that name a program or its folder. They take precedence over the PATH.
VARIABLES = {
    "etcd": "EVERSPAN_KUBERNETES",
    "helm": "EVERSPAN_HELM",
    "kube-apiserver": "EVERSPAN_KUBERNETES",
    "kube-controller-manager": "EVERSPAN_KUBERNETES",
    "rclone": "EVERSPAN_STORES",
    "temporal": "EVERSPAN_CLI",
    "weed": "EVERSPAN_STORES",
}
# The headless shell takes the least CPU time.
ALTERNATIVES = {"chromium": ("chromium-headless-shell", "chromium", "google-chrome")}


def needs(name: str) -> pathlib.Path:
    """The path of a program in INSTALL. Skips the test if it is missing."""
    install = INSTALL[name]
    given = os.environ.get(VARIABLES.get(name, ""))
    preferred = [given, os.path.join(given, name)] if given else []
    for candidate in (*preferred, *ALTERNATIVES.get(name, [name])):
        if path := shutil.which(candidate):
            return pathlib.Path(path)
    pytest.skip(f"{name} is not installed: {install}")


def last_release() -> pathlib.Path:
    """The server that must work side by side with this build."""
    if path := os.environ.get("EVERSPAN_RELEASED_BIN"):
        return pathlib.Path(path)
    pytest.skip("the last release is not built: export EVERSPAN_RELEASED_BIN=$(.ci/released)")
