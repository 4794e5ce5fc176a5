// The worker of tests/replay/program_worker.py, in Go.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"time"

	"go.temporal.io/sdk/activity"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

var programs map[string][]string

func effect() error { return os.WriteFile(os.Getenv("EFFECT"), nil, 0o600) }

// Program takes the steps that PROGRAMS has for its name.
func Program(ctx workflow.Context, name string) error {
	ctx = workflow.WithStartToCloseTimeout(ctx, time.Minute)
	ctx = workflow.WithLocalActivityOptions(ctx, workflow.LocalActivityOptions{StartToCloseTimeout: time.Minute})
	waits := false
	must(workflow.SetQueryHandler(ctx, "waits", func() (bool, error) { return waits, nil }))
	for _, step := range programs[name] {
		switch step {
		case "timer":
			must(workflow.Sleep(ctx, time.Millisecond))
		case "local":
			must(workflow.ExecuteLocalActivity(ctx, "pay").Get(ctx, nil))
		case "patch":
			if workflow.GetVersion(ctx, "patch", workflow.DefaultVersion, 1) == 1 {
				must(workflow.ExecuteActivity(ctx, "check").Get(ctx, nil))
			}
		case "random":
			// The ID of a child comes from the run ID.
			must(workflow.ExecuteChildWorkflow(ctx, Program, "empty").Get(ctx, nil))
		case "fail":
			return fmt.Errorf("no stock")
		case "patched-end":
			if workflow.GetVersion(ctx, "end", workflow.DefaultVersion, 1) == 1 {
				return nil
			}
		case "wait":
			waits = true
			must(workflow.Await(ctx, func() bool { return false }))
		default:
			must(workflow.ExecuteActivity(ctx, step).Get(ctx, nil))
		}
	}
	return nil
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	must(json.Unmarshal([]byte(os.Getenv("PROGRAMS")), &programs))
	if len(os.Args) > 1 {
		replayer := worker.NewWorkflowReplayer()
		replayer.RegisterWorkflow(Program)
		for _, file := range os.Args[1:] {
			if replayer.ReplayWorkflowHistoryFromJSONFile(nil, file) != nil {
				fmt.Println("BROKEN", file)
			}
		}
		return
	}
	c, err := client.Dial(client.Options{HostPort: os.Getenv("TEMPORAL_ADDRESS"), Namespace: os.Getenv("TEMPORAL_NAMESPACE")})
	must(err)
	w := worker.New(c, os.Getenv("QUEUE"), worker.Options{})
	w.RegisterWorkflow(Program)
	for _, name := range []string{"pay", "check"} {
		w.RegisterActivityWithOptions(effect, activity.RegisterOptions{Name: name})
	}
	must(w.Run(worker.InterruptCh()))
}
