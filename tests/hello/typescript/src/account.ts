import { condition, defineQuery, defineSignal, defineUpdate, setHandler } from '@temporalio/workflow';

/** Collects deposits until one is 0. */
export async function Account(): Promise<number[]> {
  const deposits: number[] = [];
  setHandler(defineQuery<number[]>('deposits'), () => deposits);
  setHandler(defineSignal<[number]>('deposit'), (amount) => void deposits.push(amount));
  setHandler(defineUpdate<number[], [number]>('pay'), (amount) => {
    deposits.push(amount);
    return deposits;
  });
  await condition(() => deposits.includes(0));
  return deposits;
}
