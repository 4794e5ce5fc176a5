// The worker of tests/replay/program_worker.py, in Go.
// FAILURES is "encoded", "compressed" with a codec, or "unlogged" with a codec and without a log.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"time"

	"go.temporal.io/sdk/activity"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/converter"
	"go.temporal.io/sdk/temporal"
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
	items, permits := 0, workflow.GetSignalChannel(ctx, "go")
	must(workflow.SetQueryHandler(ctx, "items", func() (int, error) { return items, nil }))
	workflow.Go(ctx, func(ctx workflow.Context) {
		var item any = new(string)
		if os.Getenv("ITEM_IS_NUMBER") != "" {
			item = new(int)
		}
		for workflow.GetSignalChannel(ctx, cmp.Or(os.Getenv("ITEM_SIGNAL"), "item")).Receive(ctx, item) {
			items++
		}
	})
	for _, step := range programs[name] {
		switch step {
		case "timer":
			must(workflow.Sleep(ctx, time.Millisecond))
		case "sleep-60", "sleep-259200", "sleep-604800":
			waits = true
			duration, err := time.ParseDuration(step[len("sleep-"):] + "s")
			must(err)
			must(workflow.Sleep(ctx, duration))
		case "patched-sleep":
			if workflow.GetVersion(ctx, "sleep", workflow.DefaultVersion, 1) == 1 {
				must(workflow.Sleep(ctx, time.Second))
			}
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
		case "crash", "patched-crash":
			if step == "crash" || workflow.GetVersion(ctx, "fix", workflow.DefaultVersion, 1) != 1 {
				panic("bug in the code")
			}
		case "memo":
			must(workflow.UpsertMemo(ctx, map[string]any{"note": 1}))
		case "gate":
			waits = true
			permits.Receive(ctx, nil)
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

func clientOptions(failures string) client.Options {
	options := client.Options{HostPort: os.Getenv("TEMPORAL_ADDRESS"), Namespace: os.Getenv("TEMPORAL_NAMESPACE")}
	encoding := temporal.DefaultFailureConverterOptions{EncodeCommonAttributes: failures != ""}
	if failures == "compressed" || failures == "unlogged" {
		codec := converter.NewZlibCodec(converter.ZlibCodecOptions{AlwaysEncode: true})
		encoding.DataConverter = converter.NewCodecDataConverter(converter.GetDefaultDataConverter(), codec)
	}
	if failures == "unlogged" {
		options.Logger = slog.New(slog.DiscardHandler)
	}
	options.FailureConverter = temporal.NewDefaultFailureConverter(encoding)
	return options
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
	c, err := client.Dial(clientOptions(os.Getenv("FAILURES")))
	must(err)
	if id := os.Getenv("SCHEDULE"); id != "" {
		_, err = c.ScheduleClient().GetHandle(context.Background(), id).Describe(context.Background())
		must(err)
	}
	w := worker.New(c, os.Getenv("QUEUE"), worker.Options{})
	w.RegisterWorkflow(Program)
	for _, name := range []string{"pay", "check", "ship"} {
		w.RegisterActivityWithOptions(effect, activity.RegisterOptions{Name: name})
	}
	must(w.Run(worker.InterruptCh()))
}
