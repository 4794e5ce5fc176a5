// One handler with one journaled step, which is what a workflow with one activity is in Restate.
import * as restate from "@restatedev/restate-sdk";

const run = async (context, input) => await context.run("activity", async () => input);
const echo = restate.service({ name: "echo", handlers: { run } });
restate.serve({ services: [echo], port: Number(process.argv[2]) });
