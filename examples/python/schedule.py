"""A report on each weekday at nine in Oslo, and one at once."""

import asyncio
from datetime import timedelta

from temporalio import workflow
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionExecutionStartWorkflow,
    ScheduleActionStartWorkflow,
    ScheduleAlreadyRunningError,
    ScheduleCalendarSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleRange,
    ScheduleSpec,
)
from temporalio.envconfig import ClientConfig
from temporalio.worker import Worker

TASK_QUEUE = "reports"


@workflow.defn
class ReportWorkflow:
    @workflow.run
    async def run(self) -> str:
        return f"the report of {workflow.now():%A}"


async def main() -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    client = await Client.connect(**config)
    weekdays_at_nine = ScheduleCalendarSpec(
        hour=[ScheduleRange(9)], day_of_week=[ScheduleRange(1, 5)]
    )
    schedule = Schedule(
        action=ScheduleActionStartWorkflow(ReportWorkflow.run, id="report", task_queue=TASK_QUEUE),
        spec=ScheduleSpec(calendars=[weekdays_at_nine], time_zone_name="Europe/Oslo"),
        policy=SchedulePolicy(
            # If a report is still in progress, the next one is left out.
            overlap=ScheduleOverlapPolicy.SKIP,
            # After an outage of the server, reports of the last day are made up for.
            catchup_window=timedelta(days=1),
        ),
    )
    async with Worker(client, task_queue=TASK_QUEUE, workflows=[ReportWorkflow]):
        try:
            reports = await client.create_schedule("reports", schedule)
        except ScheduleAlreadyRunningError:
            reports = client.get_schedule_handle("reports")
        await reports.trigger()
        while not (info := (await reports.describe()).info).recent_actions:
            await asyncio.sleep(0.1)
        started = info.recent_actions[-1].action
        assert isinstance(started, ScheduleActionExecutionStartWorkflow)
        report = client.get_workflow_handle(started.workflow_id)
        print(f"Made {await report.result()}.")
        print(f"The next one is due at {info.next_action_times[0]:%A %H:%M} UTC.")
        # The server would go on, and each report wait for a worker.
        await reports.delete()


if __name__ == "__main__":
    asyncio.run(main())
