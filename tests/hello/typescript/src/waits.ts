// Waits for a workflow, an update and a standalone activity, without retries of its own.
import { Client, Connection } from '@temporalio/client';

async function main(): Promise<void> {
  const connection = await Connection.connect({ address: process.env.EVERSPAN_ADDRESS });
  const client = new Client({ connection });
  const door = client.workflow.getHandle('door');
  const waits = [door.result(), door.executeUpdate('enter'), client.activity.getHandle('bell').result()];
  console.log((await Promise.all(waits)).join(' '));
  await connection.close();
}

void main();
