/** The workflow of tests/replay/program_worker.py, in TypeScript. */
import * as workflow from '@temporalio/workflow';

/** The worker puts it before the bundle. */
declare const PROGRAMS: Record<string, string[]>;

const options = { startToCloseTimeout: 60_000 };

export async function Program(name: string): Promise<void> {
  let waits = false;
  workflow.setHandler(workflow.defineQuery<boolean>('waits'), () => waits);
  for (const step of PROGRAMS[name] ?? []) {
    if (step === 'timer') {
      await workflow.sleep(1);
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
    } else if (step === 'wait') {
      waits = true;
      await workflow.condition(() => false);
    } else {
      await workflow.scheduleActivity(step, [], options);
    }
  }
}
