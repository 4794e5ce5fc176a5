"""An agent that looks up an order. Each call of its model and of its tool is an activity.

What a call returned is in the history: after a crash, the agent resumes from there, and pays for no
answer twice. With OPENAI_API_KEY it asks a model of OpenAI, without it a mock.
"""

import asyncio
import os
from datetime import timedelta

from agents import Agent, ModelProvider, Runner
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.envconfig import ClientConfig
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.openai_agents import ModelActivityParameters, OpenAIAgentsPlugin
from temporalio.openai_agents.testing import ResponseBuilders, TestModel, TestModelProvider
from temporalio.openai_agents.workflow import activity_as_tool
from temporalio.worker import Worker

TASK_QUEUE = "agents"


@activity.defn
async def find_order(number: int) -> str:
    """Tells where an order is."""
    if activity.info().attempt == 1:
        print("The shop does not answer. Only this call is repeated.")
        raise ApplicationError("no answer", category=ApplicationErrorCategory.BENIGN)
    return f"Order {number} left Bergen this morning."


@workflow.defn
class AgentWorkflow:
    @workflow.run
    async def run(self, question: str) -> str:
        agent = Agent(
            name="Support",
            instructions="You answer questions about orders in one sentence.",
            tools=[activity_as_tool(find_order, start_to_close_timeout=timedelta(seconds=10))],
        )
        result = await Runner.run(agent, input=question)
        return result.final_output


def mock() -> ModelProvider:
    """A model that asks for the tool, and then answers."""
    os.environ["OPENAI_AGENTS_DISABLE_TRACING"] = "true"
    answers = [
        ResponseBuilders.tool_call('{"number": 7}', "find_order"),
        ResponseBuilders.output_message("It left Bergen this morning."),
    ]
    return TestModelProvider(TestModel.returning_responses(answers))


async def main() -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    plugin = OpenAIAgentsPlugin(
        model_params=ModelActivityParameters(start_to_close_timeout=timedelta(minutes=1)),
        model_provider=None if os.environ.get("OPENAI_API_KEY") else mock(),
    )
    config["plugins"] = [plugin]
    client = await Client.connect(**config)
    async with Worker(
        client, task_queue=TASK_QUEUE, workflows=[AgentWorkflow], activities=[find_order]
    ):
        question = "Where is my order 7?"
        print(question)
        print(
            await client.execute_workflow(
                AgentWorkflow.run, question, id="agent-1", task_queue=TASK_QUEUE
            )
        )


if __name__ == "__main__":
    asyncio.run(main())
