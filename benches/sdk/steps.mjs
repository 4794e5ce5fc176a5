// The workflow of steps.py, for Restate: node steps.mjs PORT TEXT_FILE
import { readFileSync } from "node:fs";

Promise.withResolvers ??= function () {
  // Node.js 20 lacks it.
  let resolve, reject;
  const promise = new Promise((yes, no) => ([resolve, reject] = [yes, no]));
  return { promise, resolve, reject };
};
const restate = await import("@restatedev/restate-sdk");
const text = readFileSync(process.argv[3], "utf8");

async function run(context, { steps, length }) {
  let total = 0;
  for (let step = 0; step < steps; step++) {
    const read = async () => text.slice(step * length, (step + 1) * length);
    total += (await context.run("read", read)).length;
  }
  return total;
}
const workflow = restate.workflow({ name: "steps", handlers: { run } });
restate.serve({ services: [workflow], port: Number(process.argv[2]) });
