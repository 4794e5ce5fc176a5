// The workflow of steps.py, for Restate: node steps.mjs PORT TEXT_FILE
import { readFileSync } from "node:fs";
import * as restate from "@restatedev/restate-sdk";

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
