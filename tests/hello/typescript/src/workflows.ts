import { condition, createNexusServiceClient, defineSignal, proxyActivities, setHandler } from '@temporalio/workflow';
import { shop } from './shop';

export const go = defineSignal<[string]>('go');

/** Asks for the version that runs its activities, waits for a signal, asks again, and then for a price. */
export async function order(endpoint: string): Promise<string[]> {
  const { build } = proxyActivities<{ build(): Promise<string> }>({ startToCloseTimeout: '30s' });
  let goes = false;
  setHandler(go, () => {
    goes = true;
  });
  const before = await build();
  await condition(() => goes);
  const after = await build();
  const price = await createNexusServiceClient({ endpoint, service: shop }).executeOperation('price', 'tea');
  return [before, after, price];
}
