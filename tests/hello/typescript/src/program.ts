/** The workflow of tests/replay/program_worker.py, in TypeScript. */
import * as workflow from '@temporalio/workflow';

/** The worker puts them before the bundle. */
declare const PROGRAMS: Record<string, string[]>;
declare const ITEM_SIGNAL: string;

const options = { startToCloseTimeout: 60_000 };

export async function Program(name: string): Promise<void> {
  let waits = false;
  workflow.setHandler(workflow.defineQuery<boolean>('waits'), () => waits);
  let [items, permits] = [0, 0];
  workflow.setHandler(workflow.defineQuery<number>('items'), () => items);
  workflow.setHandler(workflow.defineSignal(ITEM_SIGNAL), () => void items++);
  workflow.setHandler(workflow.defineSignal('go'), () => void permits++);
  for (const step of PROGRAMS[name] ?? []) {
    if (step === 'timer') {
      await workflow.sleep(1);
    } else if (step.startsWith('sleep-')) {
      waits = true;
      await workflow.sleep(Number(step.slice('sleep-'.length)) * 1000);
    } else if (step === 'patched-sleep') {
      if (workflow.patched('sleep')) await workflow.sleep(1000);
    } else if (step === 'local') {
      await workflow.scheduleLocalActivity('pay', [], options);
    } else if (step === 'patch') {
      if (workflow.patched('patch')) await workflow.scheduleActivity('check', [], options);
    } else if (step === 'random') {
      await workflow.executeChild(Program, { args: ['empty'], workflowId: workflow.uuid4() });
    } else if (step === 'fail') {
      throw workflow.ApplicationFailure.create({ message: 'no stock' });
    } else if (step === 'patched-end') {
      if (workflow.patched('end')) return;
    } else if (step === 'crash' || step === 'patched-crash') {
      if (step === 'crash' || !workflow.patched('fix')) throw new Error('bug in the code');
    } else if (step === 'memo') {
      workflow.upsertMemo({ note: 1 });
    } else if (step === 'gate') {
      waits = true;
      await workflow.condition(() => permits > 0);
      permits--;
    } else if (step === 'wait') {
      waits = true;
      await workflow.condition(() => false);
    } else {
      await workflow.scheduleActivity(step, [], options);
    }
  }
}
