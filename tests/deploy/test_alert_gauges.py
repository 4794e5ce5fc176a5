"""Each gauge that an alert reads is right after an hour of silence, a split, a failover, a restart
and a restore. The gauges come from the alerts' rules, so a new one fails until it has a case."""

from __future__ import annotations

import functools
import json
import os
import pathlib
import re
import resource
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import grpc
import pytest
from temporalio.api.enums.v1 import CommandType
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

from archives import Clock
from nodes import PATIENCE, Cluster, Node
from nodes import cluster as make
from sites import Sites
from support import harness
from support.certificates import node_files
from support.polling import becomes, until
from support.rpcs import start_request

pytestmark = pytest.mark.everspan

HOUR = 3_600
# More than the server looks at for stuck executions.
ABANDONED_QUEUES = 1_100

Labels = dict[str, str]


def gauges_of_alerts() -> list[str]:
    """All metrics in the rules, except counters and histograms."""
    rules = (harness.ROOT / "deploy" / "prometheus" / "alerts.yml").read_text()
    named = set(re.findall(r"\b(?:everspan|process)_\w+", rules))
    manual = (harness.ROOT / "docs/reference/metrics.md").read_text()
    others = re.findall(r"^\| `(\w+)` \| (?:counter|histogram) ", manual, re.MULTILINE)
    return sorted(name for name in named if re.sub("_(bucket|sum|count)$", "", name) not in others)


def samples(nodes: list[Node], name: str) -> list[tuple[Labels, float]]:
    """The series of a metric on some nodes."""
    pages = (node.metrics(timeout=PATIENCE) for node in nodes)
    found = re.findall(rf"^{name}(?:\{{(.*)\}})? (\S+)$", "".join(pages), re.MULTILINE)
    return [(dict(re.findall(r'(\w+)="([^"]*)"', labels)), float(n)) for labels, n in found]


def series(nodes: list[Node], name: str, *labels: str) -> list[tuple[Any, ...]]:
    """The same as sorted rows: the values of these labels, and the number."""
    return sorted((*(of[label] for label in labels), n) for of, n in samples(nodes, name))


def start(service: WorkflowServiceStub, namespace: str, queue: str) -> str:
    """Starts a workflow; its ID."""
    request = start_request(str(uuid.uuid4()), "Order", queue, namespace=namespace)
    service.StartWorkflowExecution(request, timeout=PATIENCE)
    return request.workflow_id


def schedule(service: WorkflowServiceStub, namespace: str, queues: list[str]) -> None:
    """Has one workflow schedule an activity in each of the queues. Its third try is in a week."""
    start(service, namespace, "drained")
    poll = api.PollWorkflowTaskQueueRequest(namespace=namespace, task_queue={"name": "drained"})
    token = service.PollWorkflowTaskQueue(poll, timeout=PATIENCE).task_token
    done = api.RespondWorkflowTaskCompletedRequest(namespace=namespace, task_token=token)
    for number, queue in enumerate(queues):
        command = done.commands.add(command_type=CommandType.COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK)
        activity = command.schedule_activity_task_command_attributes
        activity.activity_id, activity.activity_type.name = str(number), "Pay"
        activity.task_queue.name = queue
        activity.start_to_close_timeout.FromSeconds(HOUR)
        activity.retry_policy.initial_interval.FromMilliseconds(1)
        activity.retry_policy.backoff_coefficient = 1e12
        activity.retry_policy.maximum_interval.FromSeconds(7 * 24 * HOUR)
    service.RespondWorkflowTaskCompleted(done, timeout=PATIENCE)


@dataclass
class IdleCluster:
    """A cluster with work that waits in two namespaces, and no workers."""

    cluster: Cluster
    directory: pathlib.Path
    environment: dict[str, str]
    clock: Clock
    certified: float
    # Shards meet the abandoned queues of `crowded` first.
    crowded: str = ""
    shop: str = ""
    # When a run of `shop` closed. The store of its archive is gone.
    closed: float = 0
    # When the restored cluster was thawed. The store has the backup of the one before.
    restored: float | None = None

    @property
    def nodes(self) -> list[Node]:
        """Those that run."""
        return self.cluster.running

    def now(self) -> float:
        """The time of the nodes."""
        return time.time() + self.clock.ahead

    def command(self, *arguments: str) -> None:
        """Runs `everspan cluster`."""
        done = self.cluster.command(*arguments)
        assert done.returncode == 0, done.stderr

    def await_count(self, *lists: str) -> None:
        """Waits for figures that are newer than everything so far."""
        since = self.now()

        def newer() -> set[str]:
            times = series(self.nodes, "everspan_count_timestamp_seconds", "list")
            return {name for name, at in times if at >= since and name in lists}

        becomes(newer, set(lists))

    def fill(self) -> None:
        """Leaves work behind."""
        with grpc.insecure_channel(self.nodes[0].address) as channel:
            service, ids = WorkflowServiceStub(channel), {}
            for name in ("one", "two"):
                new = api.RegisterNamespaceRequest(namespace=name)
                new.workflow_execution_retention_period.FromSeconds(72 * HOUR)
                service.RegisterNamespace(new, timeout=PATIENCE)
                known = service.DescribeNamespace(api.DescribeNamespaceRequest(namespace=name))
                ids[known.namespace_info.id] = name
            self.crowded, self.shop = (ids[key] for key in sorted(ids))
            schedule(service, self.crowded, [f"host-{n}" for n in range(ABANDONED_QUEUES)])
            for _ in range(40):
                start(service, self.shop, "orders")
            archived = {"history_archival_state": "ARCHIVAL_STATE_ENABLED"}
            service.UpdateNamespace(
                api.UpdateNamespaceRequest(namespace=self.shop, config=archived)
            )
            until(lambda: list(self.directory.glob("archive/*/roots/*")), "no archive")
            (self.directory / "archive").rename(self.directory / "archive-away")
            (self.directory / "archive").touch()
            run = {"workflow_id": start(service, self.shop, "orders")}
            end = api.TerminateWorkflowExecutionRequest(namespace=self.shop, workflow_execution=run)
            service.TerminateWorkflowExecution(end, timeout=PATIENCE)
            self.closed = self.now()
            schedule(service, self.shop, ["cards"] * 200 + ["broken"])
            poll = api.PollActivityTaskQueueRequest(
                namespace=self.shop, task_queue={"name": "broken"}
            )
            for _ in range(2):
                token = service.PollActivityTaskQueue(poll, timeout=PATIENCE).task_token
                failed = api.RespondActivityTaskFailedRequest(namespace=self.shop, task_token=token)
                failed.failure.application_failure_info.type = "Refused"
                service.RespondActivityTaskFailed(failed, timeout=PATIENCE)


def silence(site: IdleCluster) -> None:
    """An hour passes, by the clock that timers, brokers and certificates use."""
    site.await_count("backlog")
    site.clock.jump(HOUR)


def split(site: IdleCluster) -> None:
    """Waiting tasks move to a new shard."""
    site.command("split", "--shard", "2")
    site.cluster.shards += 1


def failover(site: IdleCluster) -> None:
    """The node that reports the figures of the cluster dies."""
    site.await_count("backlog")
    [reporter] = (node for node in site.nodes if samples([node], "everspan_task_backlog"))
    reporter.kill9()
    site.cluster.await_leaders()


def restart(site: IdleCluster) -> None:
    """All nodes die, and start again."""
    site.cluster.stop()
    site.cluster.start()


def restore(site: IdleCluster) -> None:
    """A new cluster takes a backup, after it has counted that nothing waits in it."""
    backup, directory = str(site.directory / "backup"), site.directory / "restored"
    site.command("backup", "--to", backup)
    site.cluster.stop()
    directory.mkdir()
    shards, site.cluster = site.cluster.shards, make(directory, environment=site.environment)
    site.cluster.start()
    site.await_count("backlog")
    site.command("restore", "--from", backup)
    site.command("thaw")
    site.restored = site.now()
    site.cluster.shards = shards


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[IdleCluster]:
    """The site, before anything happens to it."""
    directory = tmp_path_factory.mktemp("gauges")
    clock = Clock(directory, begins_now=True)
    (directory / "store").mkdir()
    environment = {
        **clock.environment,
        "EVERSPAN_ARCHIVE_STORES": str(directory / "archive"),
        "EVERSPAN_ARCHIVE_INTERVAL_MS": "500",
        "EVERSPAN_BACKUP_TO": str(directory / "store"),
        "EVERSPAN_BACKUP_INTERVAL_MS": "500",
        "EVERSPAN_CLUSTER_TLS": str(node_files(directory / "tls")),
        "EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "0",
        "EVERSPAN_STORAGE_CHECKPOINT_INTERVAL_MS": "2000",
        "EVERSPAN_STORAGE_RESERVE_BYTES": "0",
    }
    site = IdleCluster(
        make(directory, environment=environment), directory, environment, clock, time.time()
    )
    try:
        site.cluster.start()
        site.fill()
        yield site
    finally:
        # A restore replaces the cluster.
        site.cluster.stop()


@pytest.fixture(scope="module", params=[silence, split, failover, restart, restore])
def site(filled: IdleCluster, request: pytest.FixtureRequest) -> IdleCluster:
    """The site after each of the events in turn."""
    request.param(filled)
    filled.await_count("backlog", "stuck")
    return filled


def task_backlog(site: IdleCluster, name: str) -> None:
    """Each queue in which tasks wait has one series in the whole cluster."""
    wanted = [(site.crowded, f"host-{n}", "activity", 1) for n in range(ABANDONED_QUEUES)]
    wanted += [(site.shop, "orders", "workflow", 40), (site.shop, "cards", "activity", 200)]
    labels = ("namespace", "queue", "kind")
    becomes(lambda: [row for row in series(site.nodes, name, *labels) if row[-1]], sorted(wanted))


def task_backlog_age(site: IdleCluster, name: str) -> None:
    """Exactly the queues in which tasks wait have an age."""

    def queues(metric: str) -> list[tuple[Any, ...]]:
        rows = series(site.nodes, metric, "namespace", "queue", "kind")
        return [row[:-1] for row in rows if row[-1]]

    task_backlog(site, "everspan_task_backlog")
    becomes(lambda: queues(name), queues("everspan_task_backlog"))


def stuck_executions(site: IdleCluster, name: str) -> None:
    """The abandoned queues of one namespace hide nothing of the other."""
    wanted = [
        # One execution waits in all those queues.
        (site.crowded, "no_worker", 1),
        (site.shop, "no_worker", 41),
        (site.shop, "activity_fails", 1),
    ]
    becomes(lambda: series(site.nodes, name, "namespace", "cause"), sorted(wanted))


def cut_off(site: IdleCluster, name: str) -> None:
    """Metric and command say whose answer lacks something."""
    becomes(lambda: series(site.nodes, name, "namespace", "list"), [(site.crowded, "stuck", 1)])
    command = [str(harness.binary()), "stuck", "--json", "--address", site.nodes[0].address]
    for namespace in (site.crowded, site.shop):
        done = subprocess.run([*command, "--namespace", namespace], capture_output=True, text=True)
        assert done.returncode == 3, done.stderr
        assert json.loads(done.stdout)["is_cut"] == (namespace == site.crowded)


def uncounted_shards(site: IdleCluster, name: str) -> None:
    """All shards answer."""
    becomes(lambda: series(site.nodes, name, "list"), [("backlog", 0), ("stuck", 0)])


def timer_delay_seconds(site: IdleCluster, name: str) -> None:
    """Each node has the gauge, and no timer is late."""
    becomes(lambda: [n < 5 for (n,) in series(site.nodes, name)], [True] * len(site.nodes))


def shard_actors(site: IdleCluster, name: str) -> None:
    """Each node has the gauge, also one that leads nothing."""

    def led() -> tuple[int, float]:
        found = samples(site.nodes, name)
        return len(found), sum(count for _, count in found)

    becomes(led, (len(site.nodes), site.cluster.shards))


def log_stalled(site: IdleCluster, name: str) -> None:
    """Each node can write."""
    assert series(site.nodes, name) == [(0,)] * len(site.nodes)


def health(site: IdleCluster, name: str) -> None:
    """One node reports the verdict. Only nodes that the test has ended count against it."""
    down = [("node_down", str(node.number), 1) for node in site.cluster.nodes if not node.running]
    becomes(lambda: series(site.nodes, name, "cause", "node"), down or [("", "", 0)])


def health_warnings(site: IdleCluster, name: str) -> None:
    """The nodes have the same settings and clocks, and certificates that last."""
    becomes(lambda: series(site.nodes, name, "cause", "node"), [])


def node_slow(site: IdleCluster, name: str) -> None:
    """No node is slow, for any of the three causes."""
    assert series(site.nodes, name) == [(0,)] * 3 * len(site.nodes)


def relayed_links(site: IdleCluster, name: str) -> None:
    """All links work."""
    assert series(site.nodes, name) == [(0,)] * len(site.nodes)


def log_memory_bytes(site: IdleCluster, name: str) -> None:
    """No node holds more than the little that was written."""
    assert [held < 8e6 for _, held in samples(site.nodes, name)] == [True] * len(site.nodes)


def memory_budget_bytes(site: IdleCluster, name: str) -> None:
    """Each node has a budget, which is less than the machine."""
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    budgets = [budget for _, budget in samples(site.nodes, name)]
    assert [128 << 20 <= budget < machine for budget in budgets] == [True] * len(site.nodes)


def memory_bytes(site: IdleCluster, name: str) -> None:
    """Checkpoints empty the tables of idle nodes."""

    def tables() -> list[float]:
        return [held for pool, held in series(site.nodes, name, "pool") if pool == "tables"]

    becomes(tables, [0] * len(site.nodes))


def memory_pressure(site: IdleCluster, name: str) -> None:
    """Idle nodes have room."""
    assert series(site.nodes, name) == [(0,)] * len(site.nodes)


def certificate_days_left(site: IdleCluster, name: str) -> None:
    """The certificate was made for two days."""
    left = pytest.approx(2 - (site.now() - site.certified) / (24 * HOUR), abs=0.01)
    becomes(lambda: series(site.nodes, name, "side"), [("nodes", left)] * len(site.nodes))


def rpc_in_flight(site: IdleCluster, name: str) -> None:
    """Polls count while they wait, and no longer."""
    method = "PollActivityTaskQueue"

    def waiting() -> float:
        return sum(count for of, count in series(site.nodes, name, "method") if of == method)

    poll = api.PollActivityTaskQueueRequest(namespace=site.shop, task_queue={"name": "idle"})
    with grpc.insecure_channel(site.nodes[0].address) as channel:
        call = getattr(WorkflowServiceStub(channel), method)
        polls = [call.future(poll, timeout=PATIENCE) for _ in range(3)]
        becomes(waiting, len(polls))
    becomes(waiting, 0)


def archive_oldest_pending_seconds(site: IdleCluster, name: str) -> None:
    """One node reports how long the closed run has waited."""

    def errors() -> list[tuple[str, bool]]:
        found, age = series(site.nodes, name, "namespace"), site.now() - site.closed
        return [(namespace, abs(seconds - age) < 5) for namespace, seconds in found]

    becomes(errors, [(site.shop, True)])


def backup_age_seconds(site: IdleCluster, name: str) -> None:
    """Each node knows that the backup is new. A blocked one is as old as its cluster."""
    if site.restored is None:
        becomes(lambda: [age < 5 for _, age in samples(site.nodes, name)], [True] * len(site.nodes))
    else:
        age = pytest.approx(site.now() - site.restored, abs=5)
        assert series(site.nodes, name) == [(age,)] * len(site.nodes)


def backup_blocked(site: IdleCluster, name: str) -> None:
    """Only the coordinator of the restored cluster reports it."""
    wanted = [(0,)] * (len(site.nodes) - 1) + [(int(site.restored is not None),)]
    becomes(lambda: series(site.nodes, name), wanted)


def backup_kept_log_bytes(site: IdleCluster, name: str) -> None:
    """Logs keep next to nothing for a backup that has everything."""
    most = 100_000 if site.restored is None else 8e6
    becomes(lambda: [n < most for _, n in samples(site.nodes, name)], [True] * len(site.nodes))


def backup_kept_log_bytes_max(site: IdleCluster, name: str) -> None:
    """The setting, unless the node's memory allows less."""
    for node in site.nodes:
        assert node.metric(name) == min(1 << 30, node.metric("everspan_memory_budget_bytes") // 6)


def cluster_role(site: IdleCluster, name: str) -> None:
    """Each node has one role."""
    roles = [row for row in series(site.nodes, name, "role") if row[-1]]
    assert roles == [("primary", 1)] * len(site.nodes)


def standby_lag_seconds(site: IdleCluster, name: str) -> None:
    """A primary lags behind nothing."""
    becomes(lambda: series(site.nodes, name), [(0,)] * len(site.nodes))


def standby_silence_seconds(site: IdleCluster, name: str) -> None:
    """A primary without standbys misses none."""
    becomes(lambda: series(site.nodes, name), [(0,)] * len(site.nodes))


def open_fds(site: IdleCluster, name: str) -> None:
    """As the kernel counts them. The scrape itself opens a few."""
    for node in site.nodes:
        becomes(lambda n=node: abs(n.metric(name) - len(os.listdir(f"/proc/{n.pid}/fd"))) < 5, True)


def max_fds(site: IdleCluster, name: str) -> None:
    """The limit of the process."""
    for node in site.nodes:
        assert node.metric(name) == resource.prlimit(node.pid, resource.RLIMIT_NOFILE)[0]


CASES: dict[str, Callable[[IdleCluster, str], None]] = {
    "everspan_archive_oldest_pending_seconds": archive_oldest_pending_seconds,
    "everspan_backup_age_seconds": backup_age_seconds,
    "everspan_backup_blocked": backup_blocked,
    "everspan_backup_kept_log_bytes": backup_kept_log_bytes,
    "everspan_backup_kept_log_bytes_max": backup_kept_log_bytes_max,
    "everspan_certificate_days_left": certificate_days_left,
    "everspan_cluster_role": cluster_role,
    "everspan_cut_off": cut_off,
    "everspan_health": health,
    "everspan_health_warnings": health_warnings,
    "everspan_log_memory_bytes": log_memory_bytes,
    "everspan_log_stalled": log_stalled,
    "everspan_memory_budget_bytes": memory_budget_bytes,
    "everspan_memory_bytes": memory_bytes,
    "everspan_memory_pressure": memory_pressure,
    "everspan_node_slow": node_slow,
    "everspan_relayed_links": relayed_links,
    "everspan_rpc_in_flight": rpc_in_flight,
    "everspan_shard_actors": shard_actors,
    "everspan_standby_lag_seconds": standby_lag_seconds,
    "everspan_standby_silence_seconds": standby_silence_seconds,
    "everspan_stuck_executions": stuck_executions,
    "everspan_task_backlog": task_backlog,
    "everspan_task_backlog_age_seconds": task_backlog_age,
    "everspan_timer_delay_seconds": timer_delay_seconds,
    "everspan_uncounted_shards": uncounted_shards,
    "process_max_fds": max_fds,
    "process_open_fds": open_fds,
}


@pytest.mark.parametrize("gauge", gauges_of_alerts())
def test_the_gauge_is_right(site: IdleCluster, gauge: str) -> None:
    """Nobody polls, describes or starts anything to make it so."""
    assert gauge in CASES, "an alert reads this gauge: add a case for it"
    CASES[gauge](site, gauge)


def test_each_case_is_of_an_alert() -> None:
    """So the rules are really read."""
    assert sorted(CASES) == gauges_of_alerts()


def test_counting_wakes_no_shard(filled: IdleCluster) -> None:
    """Shards sleep from one count to the next while tasks wait in them. An earlier test or a late
    beat may wake them too, so one such period is enough: counts that woke them would allow none."""
    nodes, shards = filled.nodes, filled.cluster.shards
    counts: set[float] = set()
    proposals: list[tuple[Any, ...]] = []

    def has_slept_a_period() -> bool:
        before, proposals[:] = proposals[:], series(nodes, "everspan_proposals_total")
        is_awake = any(node.metric("everspan_replicas_asleep") < shards for node in nodes)
        if is_awake or proposals != before:
            counts.clear()
        times = series(nodes, "everspan_count_timestamp_seconds", "list")
        counts.update(at for name, at in times if name == "backlog")
        # The first count was before the sleep.
        return len(counts) > 2

    until(has_slept_a_period, "the shards never sleep from one count to the next")


def test_gauges_follow_the_store_and_the_roles(tmp_path: pathlib.Path) -> None:
    """They rise while the store is gone, and a cluster that writes no backup has no age."""
    sites = Sites(tmp_path)
    store, age, lag = sites.store, "everspan_backup_age_seconds", "everspan_standby_lag_seconds"
    east = sites.site("east", 2, EVERSPAN_BACKUP_TO=str(store))
    west = sites.site("west", 2, EVERSPAN_STANDBY_OF=str(store))

    def are_high() -> list[bool]:
        return [n > 2 for _, n in samples(east.members, age) + samples(west.members, lag)]

    try:
        east.start()
        west.start()
        west.await_status(lambda status: any(s["manifest"] for s in status["standbys"]))
        store.rename(tmp_path / "away")
        with grpc.insecure_channel(east.address) as channel:
            start(WorkflowServiceStub(channel), "default", "unshipped")
        becomes(are_high, [True, True])
        # Until the next checkpoint, the node needs those entries itself.
        until(lambda: samples(east.members, "everspan_backup_kept_log_bytes")[0][1] > 0)
        (tmp_path / "away").rename(store)
        becomes(are_high, [False, False])
        assert samples(west.members, age) == []
        west.does("cluster", "promote", "--accept-loss")
        for site, role in ((east, "fenced"), (west, "primary")):
            roles = functools.partial(series, site.members, "everspan_cluster_role", "role")
            becomes(lambda roles=roles: [row for row in roles() if row[-1]], [(role, 1)])
        becomes(lambda: (len(samples(east.members, age)), len(samples(west.members, age))), (0, 1))
        becomes(lambda: series(west.members, lag), [(0,)])
    finally:
        sites.end()


def sees_all(node: Node) -> bool:
    """True once a node has logged that it reaches all three."""
    return '"reachable nodes","nodes":"[1, 2, 3]"' in node.log.read_text()
