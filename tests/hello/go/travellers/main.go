// A worker for the workflows of tests/moving/travellers.py, written with the Go SDK. It ends with its standard input.
// Its arguments are the server's address, the task queue, and "old" or "new" for the side of the move.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"time"

	"go.temporal.io/sdk/activity"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/converter"
	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

// Trip says in which state a workflow waits for the move.
type Trip struct {
	State   string  `json:"state"`
	Seconds float64 `json:"seconds"`
	Child   string  `json:"child"`
}

// Arrival is the result of a workflow.
type Arrival struct {
	Outcome string   `json:"outcome"`
	Heard   []string `json:"heard"`
}

// Traveller waits in a state, and collects signals until one says that it ends.
func Traveller(ctx workflow.Context, trip Trip) (Arrival, error) {
	heard := []string{}
	workflow.Go(ctx, func(ctx workflow.Context) {
		for signals := workflow.GetSignalChannel(ctx, "hear"); ; {
			var word string
			signals.Receive(ctx, &word)
			heard = append(heard, word)
		}
	})
	isOver := func() bool { return slices.Contains(heard, "end") }
	answer := func(ctx workflow.Context) (string, error) { return "answered", workflow.Await(ctx, isOver) }
	if err := workflow.SetUpdateHandler(ctx, "answer", answer); err != nil {
		return Arrival{}, err
	}
	outcome, err := step(ctx, trip)
	if err == nil {
		err = workflow.Await(ctx, func() bool { return isOver() && workflow.AllHandlersFinished(ctx) })
	}
	return Arrival{outcome, heard}, err
}

func step(ctx workflow.Context, trip Trip) (outcome string, err error) {
	lasts := time.Duration(trip.Seconds * float64(time.Second))
	switch trip.State {
	case "timer":
		return trip.State, workflow.Sleep(ctx, lasts)
	case "retry", "under-way", "paused-activity":
		retries := temporal.RetryPolicy{InitialInterval: lasts / 8, BackoffCoefficient: 1}
		ctx = workflow.WithActivityOptions(ctx, workflow.ActivityOptions{StartToCloseTimeout: lasts, RetryPolicy: &retries})
		err = workflow.ExecuteActivity(ctx, "cross", trip.State).Get(ctx, &outcome)
		return outcome, err
	case "parent", "child":
		var child Arrival
		ctx = workflow.WithChildOptions(ctx, workflow.ChildWorkflowOptions{WorkflowID: trip.Child})
		err = workflow.ExecuteChildWorkflow(ctx, Traveller, Trip{State: trip.State + " done"}).Get(ctx, &child)
		return child.Outcome, err
	case "patched":
		return fmt.Sprint("patched ", workflow.GetVersion(ctx, "trip", workflow.DefaultVersion, 1)), nil
	case "continued":
		return "", workflow.NewContinueAsNewError(ctx, Traveller, Trip{State: "continued done"})
	}
	return trip.State, nil
}

// cross gets nowhere on the old server. On the new one, it tells what earlier attempts left.
func cross(ctx context.Context, state string) (string, error) {
	if os.Args[3] == "new" {
		var left string
		err := activity.GetHeartbeatDetails(ctx, &left)
		return fmt.Sprintf("%s after %s", state, left), err
	}
	activity.RecordHeartbeat(ctx, "old")
	if state == "under-way" {
		return "", activity.ErrResultPending
	}
	return "", errors.New("not here")
}

func main() {
	codec := converter.NewZlibCodec(converter.ZlibCodecOptions{AlwaysEncode: true})
	payloads := converter.NewCodecDataConverter(converter.GetDefaultDataConverter(), codec)
	c, err := client.Dial(client.Options{HostPort: os.Args[1], DataConverter: payloads})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	w := worker.New(c, os.Args[2], worker.Options{})
	w.RegisterWorkflow(Traveller)
	w.RegisterActivityWithOptions(cross, activity.RegisterOptions{Name: "cross"})
	if err := w.Start(); err != nil {
		log.Fatal(err)
	}
	defer w.Stop()
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		log.Print(err)
	}
}
