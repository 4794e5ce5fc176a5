"""Fixtures of the tests of backups and standbys."""

from __future__ import annotations

import pathlib
from collections.abc import Iterator

import pytest

from sites import Sites, own_sites


@pytest.fixture
def sites(tmp_path: pathlib.Path) -> Iterator[Sites]:
    """Makes sites, and ends them after the test."""
    with own_sites(tmp_path) as made:
        yield made
