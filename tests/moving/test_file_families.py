"""A parent and its child find each other, whenever their files were written and imported."""

from __future__ import annotations

import pathlib

import pytest
from families import FAMILY, Ward, family, result

from helpers import working
from support.harness import Server
from support.moving.history_files import bring, export, namespace

pytestmark = pytest.mark.everspan


@pytest.mark.parametrize("is_closed", [False, True], ids=["open", "closed"])
@pytest.mark.parametrize("order", [1, -1], ids=["parent-first", "child-first"])
async def test_a_parent_gets_the_result(
    server: Server, tmp_path: pathlib.Path, order: int, is_closed: bool
) -> None:
    """Both get new run IDs, since the originals are on the same server."""
    old, new = await namespace(server), await namespace(server)
    async with working(old, "q", FAMILY):
        parent, child = await family(old, "order", "q")
        files = [export(old, tmp_path / "parent.json", "-w", parent.id)]
        if is_closed:
            await child.signal(Ward.hear, "done")
            await result(child)
        files.append(export(old, tmp_path / "child.json", "-w", child.id))
    for file in files[::order]:
        bring(new, file, "--begin")
    async with working(new, "q", FAMILY):
        if not is_closed:
            await new.get_workflow_handle(child.id).signal(Ward.hear, "done")
        assert await result(new.get_workflow_handle(parent.id)) == "done"


async def test_a_family_in_two_namespaces_gets_a_warning(
    server: Server, tmp_path: pathlib.Path
) -> None:
    old, near, far = [await namespace(server) for _ in range(3)]
    async with working(old, "q", FAMILY):
        parent, child = await family(old, "order", "q")
    files = [export(old, tmp_path / f"{n}.json", "-w", h.id) for n, h in enumerate([parent, child])]
    for file, other in zip(files, [far, near], strict=True):
        file.write_text(file.read_text().replace(old.namespace, other.namespace))
    assert "gets the result only if" in bring(far, files[1], "--begin")
    stranger = await near.start_workflow("Idle", id=child.id, task_queue="nobody")
    assert "cannot reach" in bring(near, files[0], "--begin")
    await stranger.terminate()
    bring(near, files[1], "--begin")
    async with working(near, "q", FAMILY):
        await near.get_workflow_handle(child.id).signal(Ward.hear, "done")
        assert await result(near.get_workflow_handle(parent.id)) == "done"


async def test_a_new_run_id_inside_a_childs_id_is_reported(
    server: Server, tmp_path: pathlib.Path
) -> None:
    old = await namespace(server)
    async with working(old, "q", FAMILY):
        parent, child = await family(old, "order", "q")
    file = export(old, tmp_path / "parent.json", "-w", parent.id)
    assert "fail to replay" not in bring(await namespace(server), file, "--begin")
    built = f'"kid-{(await parent.describe()).run_id}"'
    file.write_text(file.read_text().replace(f'"{child.id}"', built))
    assert built in bring(await namespace(server), file, "--begin")
    assert "fail to replay" not in bring(await namespace(server), file)
