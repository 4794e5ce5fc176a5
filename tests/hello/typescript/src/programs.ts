/** The worker of tests/replay/program_worker.py, in TypeScript. */
import { readFileSync, writeFileSync } from 'node:fs';
import { NativeConnection, Worker, bundleWorkflowCode } from '@temporalio/worker';

async function main(): Promise<void> {
  const { code } = await bundleWorkflowCode({ workflowsPath: require.resolve('./program') });
  const workflowBundle = { code: `const PROGRAMS = ${process.env.PROGRAMS}; ${code}` };
  const files = process.argv.slice(2);
  if (files.length > 0) {
    const histories = files.map((file) => ({ workflowId: file, history: JSON.parse(readFileSync(file, 'utf8')) }));
    for await (const { workflowId, error } of Worker.runReplayHistories({ workflowBundle }, histories)) {
      if (error) console.log('BROKEN', workflowId);
    }
    return;
  }
  const effect = async () => writeFileSync(process.env.EFFECT!, '');
  const worker = await Worker.create({
    connection: await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS }),
    namespace: process.env.TEMPORAL_NAMESPACE,
    taskQueue: process.env.QUEUE!,
    workflowBundle,
    activities: { pay: effect, check: effect },
  });
  await worker.run();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
