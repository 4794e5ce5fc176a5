/** The worker of tests/replay/program_worker.py, in TypeScript. */
import { writeFileSync } from 'node:fs';
import { basename } from 'node:path';
import { Client, Connection } from '@temporalio/client';
import { NativeConnection, Worker, bundleWorkflowCode } from '@temporalio/worker';

async function main(): Promise<void> {
  const { code } = await bundleWorkflowCode({ workflowsPath: require.resolve('./program') });
  const signal = JSON.stringify(process.env.ITEM_SIGNAL ?? 'item');
  const constants = `const PROGRAMS = ${process.env.PROGRAMS}, ITEM_SIGNAL = ${signal};`;
  // The SDK expects its version in the first line of the bundle.
  const workflowBundle = { code: code.replace('\n', () => `\n${constants} `) };
  const files = process.argv.slice(2);
  if (files.length > 0) {
    // This release of the SDK fails to read JSON histories: it brings two copies of protobufjs.
    const client = new Client({ connection: await Connection.connect({ address: process.env.TEMPORAL_ADDRESS }) });
    const histories = [];
    for (const file of files) {
      const history = await client.workflow.getHandle(basename(file).split('.')[0]).fetchHistory();
      histories.push({ workflowId: file, history });
    }
    for await (const { workflowId, error } of Worker.runReplayHistories({ workflowBundle }, histories)) {
      if (error) console.log('BROKEN', workflowId);
    }
    return;
  }
  if (process.env.SCHEDULE) {
    const connection = await Connection.connect({ address: process.env.TEMPORAL_ADDRESS });
    await new Client({ connection }).schedule.getHandle(process.env.SCHEDULE).describe();
  }
  const effect = async () => writeFileSync(process.env.EFFECT!, '');
  const worker = await Worker.create({
    connection: await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS }),
    namespace: process.env.TEMPORAL_NAMESPACE,
    taskQueue: process.env.QUEUE!,
    workflowBundle,
    activities: { pay: effect, check: effect, ship: effect },
  });
  await worker.run();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
