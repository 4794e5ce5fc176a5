/** A worker for accounts, which runs until it is killed. EVERSPAN_ADDRESS names the server. */
import { NativeConnection, Worker } from '@temporalio/worker';

async function main(): Promise<void> {
  const worker = await Worker.create({
    connection: await NativeConnection.connect({ address: process.env.EVERSPAN_ADDRESS }),
    identity: 'worker',
    taskQueue: 'accounts',
    workflowsPath: require.resolve('./account'),
  });
  await worker.run();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
