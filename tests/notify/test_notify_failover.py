"""Events outlast splits, merges and failovers, and only the primary sends them."""

from __future__ import annotations

import contextlib
import json
import pathlib
from datetime import timedelta
from urllib.parse import urlsplit

import pytest
from temporalio.api.workflowservice.v1 import PollActivityTaskQueueRequest
from temporalio.client import Client
from temporalio.service import RPCError

from cluster_commands import works
from nodes import cluster
from notified import notify, numbered, orders, subscribe, waiting
from sites import Sites
from support.harness import process, run_everspan
from support.polling import becomes, until
from support.receivers import ALLOW_LOOPBACK, Receiver

pytestmark = pytest.mark.everspan


async def test_a_split_a_merge_and_the_loss_of_the_sender(tmp_path: pathlib.Path) -> None:
    with Receiver(None) as receiver, cluster(tmp_path, 3, ALLOW_LOOPBACK) as own:
        address, ids = own.nodes[0].address, numbered("order", 48)
        subscribe(address, receiver, "--on=failed")
        await orders(address, ids[:16])
        works(address, "split", "--shard", "1")
        await orders(address, ids[16:40])
        works(address, "merge", "--shard", str(own.shards + 1))
        becomes(lambda: waiting(address), 40)
        until(lambda: receiver.requests)

        own.nodes[own.look()["meta_leader"] - 1].kill9()
        receiver.recover()
        address = own.running[0].address
        await orders(address, ids[40:])
        becomes(lambda: waiting(address), 0)
        assert receiver.workflows() == ids


@pytest.mark.long
async def test_a_stuck_event_keeps_its_id_through_a_failover(tmp_path: pathlib.Path) -> None:
    async def strand(queue: str) -> None:
        client = await Client.connect(own.running[0].address)
        await client.start_workflow("Order", id=queue, task_queue=queue)

    def queues() -> list[str]:
        return sorted(data["subject"] for data in receiver.events("workflow.stuck"))

    settings = ALLOW_LOOPBACK | {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1000"}
    with Receiver(None) as receiver, cluster(tmp_path, 3, settings) as own:
        subscribe(own.nodes[0].address, receiver, "--on=stuck")
        await strand("before")
        until(lambda: receiver.requests)
        await strand("during")
        own.nodes[own.look()["meta_leader"] - 1].kill9()
        receiver.recover()
        becomes(queues, ["before", "during"])
        becomes(lambda: waiting(own.running[0].address), 0)
        assert len({request.headers["webhook-id"] for request in receiver.requests}) == 2


@pytest.mark.long
async def test_a_lost_worker_is_one_event_through_a_restart(tmp_path: pathlib.Path) -> None:
    """The restarted node needs longer for its verdict than a subscription remembers a line."""

    def causes() -> list[str]:
        return sorted(data["cause"] for data in receiver.events("workflow.stuck"))

    def is_reported() -> bool:
        return "Worker lost is gone" in run_everspan("stuck", "--address", own.address).stdout

    own, hour = process(tmp_path, tmp_path / "data"), timedelta(hours=1)
    own.environment = ALLOW_LOOPBACK | {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1000"}
    poll = PollActivityTaskQueueRequest(
        namespace="default", task_queue={"name": "q"}, identity="lost"
    )
    with Receiver() as receiver, own:
        client = await Client.connect(own.address)
        await client.start_activity("cut", id="cut", task_queue="q", start_to_close_timeout=hour)
        await client.workflow_service.poll_activity_task_queue(poll)
        with contextlib.suppress(RPCError):
            await client.workflow_service.poll_activity_task_queue(
                poll, timeout=timedelta(seconds=3)
            )
        subscribe(own.address, receiver, "--on=stuck")
        becomes(causes, ["worker_gone"])
        own.restart()
        assert not is_reported()
        until(is_reported, timeout=200, every=2)
        client = await Client.connect(own.address)
        await client.start_workflow("Order", id="later", task_queue="nobody")
        until(lambda: "no_worker" in causes())
        becomes(lambda: waiting(own.address), 0)
        assert causes() == ["no_worker", "worker_gone"]


async def test_a_standby_and_a_restored_copy_send_once_promoted(tmp_path: pathlib.Path) -> None:
    sites, backup = Sites(tmp_path), str(tmp_path / "backup")
    east = sites.site("east", 2, EVERSPAN_BACKUP_TO=str(sites.store), **ALLOW_LOOPBACK)
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store), **ALLOW_LOOPBACK)
    copy = sites.site("copy", 2, **ALLOW_LOOPBACK)
    ids = numbered("order", 6)
    with Receiver(None) as receiver, Receiver() as witness, contextlib.ExitStack() as stack:
        stack.callback(sites.end)
        for site in sites.made:
            site.start()
        subscribe(east.address, receiver, "--on=failed")
        await orders(east.address, ids)
        works(east.address, "backup", "--to", backup)
        works(copy.address, "restore", "--from", backup)
        works(copy.address, "thaw")
        west.await_following()
        becomes(lambda: waiting(west.address), len(ids))
        east.kill()
        receiver.recover()

        # The copy sends for a subscription of its own, so it has had its chance.
        subscribe(copy.address, witness, "--name=witness")
        await orders(copy.address, ["trial"])
        becomes(witness.workflows, ["trial"])
        for site, reason in [(west, "standby"), (copy, "restored copy")]:
            assert reason in notify(site.address, "list")[0]["pause_reason"]
            assert reason in site.refuses("notify", "test", "webhook")
        senders = {urlsplit(json.loads(one.body)["data"]["url"]).port for one in receiver.requests}
        assert senders <= {urlsplit(f"//{east.members[0].http}").port}

        west.does("cluster", "promote", "--accept-loss")
        becomes(receiver.workflows, ids)
        assert copy.does("cluster", "promote")["took_subscriptions"]
        becomes(lambda: waiting(copy.address), 0)
        assert receiver.workflows() == [*ids, "trial"]
