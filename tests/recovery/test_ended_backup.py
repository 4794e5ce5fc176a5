"""A continuous backup does not end unnoticed."""

from __future__ import annotations

import pytest

from sites import Site, Sites

pytestmark = pytest.mark.everspan


def warnings(site: Site) -> list[str]:
    return [one["cause"] for one in site.does("cluster", "status")["health"]["warnings"]]


def test_a_restore_without_backup_storage_is_not_promoted_silently(sites: Sites) -> None:
    old = sites.site("old", 2, EVERSPAN_BACKUP_TO=str(sites.store))
    old.start()
    old.await_state("working")
    assert warnings(old) == []
    old.kill()

    new = sites.site("new", 2)
    new.start()
    assert warnings(new) == []
    new.does("cluster", "restore", "--from", str(sites.store))
    promoted = new.command("cluster", "promote")
    assert promoted.returncode == 0 and "backup.to is not set" in promoted.stderr
    assert warnings(new) == ["backup_ended"]

    [node] = old.members
    del node.environment["EVERSPAN_BACKUP_TO"]
    old.start()
    old.await_role("primary")
    assert warnings(old) == ["backup_ended"]
    node.environment["EVERSPAN_BACKUP_WARN_IF_ENDED"] = "false"
    node.restart()
    assert warnings(old) == []

    old.kill()
    new.members[0].environment["EVERSPAN_BACKUP_TO"] = str(sites.store)
    new.members[0].restart()
    # The old node marks its backup as outdated a few seconds after it has disabled it.
    assert new.does("cluster", "promote", "--accept-loss")["took_backup"]
    new.await_state("working")
    assert warnings(new) == []
