"""A worker whose code is data: PROGRAMS has the steps of each workflow, as JSON.

It polls QUEUE, and each activity creates the path EFFECT. With BUILD_ID, it pins its runs. With
files as arguments, it gives those to the SDK's replayer instead. ITEM_SIGNAL and ITEM_IS_NUMBER
change the name and the argument of a signal. With SCHEDULE, it first describes that schedule.
With CODEC, it encodes its payloads.
"""

import asyncio
import json
import os
import pathlib
import sys
from collections.abc import Sequence
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.api.common.v1 import Payload
from temporalio.client import Client, WorkflowHistory
from temporalio.common import SearchAttributeKey, VersioningBehavior, WorkerDeploymentVersion
from temporalio.converter import DataConverter, PayloadCodec
from temporalio.exceptions import ApplicationError
from temporalio.worker import Replayer, Worker, WorkerDeploymentConfig

PROGRAMS = json.loads(os.environ["PROGRAMS"])
Item = int if os.environ.get("ITEM_IS_NUMBER") else str
OPTIONS = {"start_to_close_timeout": timedelta(minutes=1)}
UNKNOWN = SearchAttributeKey.for_keyword("UnknownPlan")


@activity.defn
async def pay() -> None:
    pathlib.Path(os.environ["EFFECT"]).touch()


@activity.defn
async def check() -> None:
    await pay()


@activity.defn
async def ship() -> None:
    await pay()


@workflow.defn(sandboxed=False)
class Program:
    is_waiting = False
    permits = item_count = 0

    @workflow.query
    def waits(self) -> bool:
        return self.is_waiting

    @workflow.query
    def items(self) -> int:
        return self.item_count

    @workflow.signal
    def go(self) -> None:
        self.permits += 1

    @workflow.signal(name=os.environ.get("ITEM_SIGNAL", "item"))
    def item(self, item: Item) -> None:
        self.item_count += 1

    @workflow.update
    def explode(self) -> None:
        raise RuntimeError("bug in the update")

    @workflow.run
    async def run(self, name: str) -> None:
        for step in PROGRAMS[name]:
            if step == "timer":
                await workflow.sleep(0.001)
            elif step.startswith("sleep-"):
                self.is_waiting = True
                await workflow.sleep(int(step.removeprefix("sleep-")))
            elif step == "patched-sleep":
                if workflow.patched("sleep"):
                    await workflow.sleep(1)
            elif step == "two-timers":
                self.is_waiting = True
                await asyncio.gather(workflow.sleep(3_600), workflow.sleep(7_200))
            elif step == "local":
                await workflow.execute_local_activity(pay, **OPTIONS)
            elif step == "patch":
                if workflow.patched("patch"):
                    await workflow.execute_activity(check, **OPTIONS)
            elif step == "random":
                await workflow.execute_child_workflow("Program", "empty", id=str(workflow.uuid4()))
            elif step == "stumble":
                PROGRAMS[name].remove(step)
                raise RuntimeError("only the first time")
            elif step == "fail":
                raise ApplicationError("no stock")
            elif step == "patched-end":
                if workflow.patched("end"):
                    return
            elif step in ("crash", "patched-crash"):
                if step == "crash" or not workflow.patched("fix"):
                    raise RuntimeError("bug in the code")
            elif step == "memo":
                workflow.upsert_memo({"note": 1})
            elif step == "attribute":
                workflow.upsert_search_attributes([UNKNOWN.value_set("gold")])
            elif step == "large":
                await workflow.execute_activity("ship", "x" * 3_000_000, **OPTIONS)
            elif step == "gate":
                self.is_waiting = True
                await workflow.wait_condition(lambda: self.permits > 0)
                self.permits -= 1
            elif step == "wait":
                self.is_waiting = True
                await workflow.wait_condition(lambda: False)
            else:
                await workflow.execute_activity(step, **OPTIONS)


class Reverses(PayloadCodec):
    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        metadata = {"encoding": b"reversed"}
        return [Payload(metadata=metadata, data=p.SerializeToString()[::-1]) for p in payloads]

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [
            Payload.FromString(p.data[::-1]) if p.metadata["encoding"] == b"reversed" else p
            for p in payloads
        ]


async def replay(files: list[str]) -> None:
    for file in files:
        history = WorkflowHistory.from_json(file, pathlib.Path(file).read_text())
        replayer = Replayer(workflows=[Program])
        if (await replayer.replay_workflow(history, raise_on_replay_failure=False)).replay_failure:
            print("BROKEN", file, flush=True)


async def work() -> None:
    address, namespace = os.environ["TEMPORAL_ADDRESS"], os.environ["TEMPORAL_NAMESPACE"]
    queue, deployment = os.environ["QUEUE"], None
    if build_id := os.environ.get("BUILD_ID"):
        version = WorkerDeploymentVersion(queue, build_id)
        deployment = WorkerDeploymentConfig(version, True, VersioningBehavior.PINNED)
    converter = DataConverter(payload_codec=Reverses() if os.environ.get("CODEC") else None)
    client = await Client.connect(address, namespace=namespace, data_converter=converter)
    if schedule := os.environ.get("SCHEDULE"):
        await client.get_schedule_handle(schedule).describe()
    await Worker(
        client,
        task_queue=queue,
        workflows=[Program],
        activities=[pay, check, ship],
        deployment_config=deployment,
    ).run()


asyncio.run(replay(sys.argv[1:]) if sys.argv[1:] else work())
