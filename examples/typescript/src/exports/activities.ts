import { sleep } from '@temporalio/activity';

// These only measure. The program has no lock and no semaphore.
const running: Record<string, number> = {};
export const most: Record<string, number> = {};

export async function exportData(customer: string): Promise<void> {
  running[customer] = (running[customer] ?? 0) + 1;
  most[customer] = Math.max(most[customer] ?? 0, running[customer]);
  await sleep(500);
  running[customer] -= 1;
}
