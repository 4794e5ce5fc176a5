package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"go.temporal.io/api/workflowservice/v1"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/log"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

const (
	floodQueue = "flood"
	floodSteps = 3
	// The reads are of this run, which no worker takes.
	readID     = "read"
	readEvents = 200
	// The SDK's timeout of a call. It retries rejections within that time.
	sdkTimeout = 10 * time.Second
)

// An offer is a load of one kind of call: start, fill, describe, history or count.
type offer struct {
	Kind string `json:"kind"`
	// Calls per second. If it is 0, Callers each wait for their workflow or their answer instead.
	Rate    float64 `json:"rate"`
	Callers int     `json:"callers"`
	// Calls that end within SettleSeconds are not counted.
	SettleSeconds float64 `json:"settle_seconds"`
	Seconds       float64 `json:"seconds"`
	// The number of runs that the kind fill stores.
	Runs int `json:"runs"`
}

// A served has the calls that ended during the measurement, and the times of that measurement.
type served struct {
	Answered int64     `json:"answered"`
	Failed   int64     `json:"failed"`
	From     time.Time `json:"from"`
	Until    time.Time `json:"until"`
}

// A flooder sends calls over connections that its workers do not share.
type flooder struct {
	clients []client.Client
	next    atomic.Int64
	// The channel of each workflow that a caller waits for, by ID. Asking the server would cost capacity.
	waiting sync.Map
}

func nothing() error { return nil }

func (f *flooder) flood(ctx workflow.Context) error {
	ctx = workflow.WithStartToCloseTimeout(ctx, time.Minute)
	for range floodSteps {
		if err := workflow.ExecuteActivity(ctx, nothing).Get(ctx, nil); err != nil {
			return err
		}
	}
	if done, ok := f.waiting.LoadAndDelete(workflow.GetInfo(ctx).WorkflowExecution.ID); ok {
		close(done.(chan struct{}))
	}
	return nil
}

// runOverload connects a client and a worker to each address, and sends offers.
func runOverload(arguments []string) error {
	flags := flag.NewFlagSet("overload", flag.ExitOnError)
	pollers := flags.Int("pollers", 0, "polls of each kind for each worker (0: the SDK's default)")
	flags.Parse(arguments)
	if flags.NArg() == 0 {
		return errors.New("expected the address of a server")
	}
	f, logger := &flooder{}, log.NewStructuredLogger(slog.New(slog.DiscardHandler))
	for _, address := range flags.Args() {
		options := client.Options{HostPort: address, Logger: logger}
		caller, err := client.Dial(options)
		if err != nil {
			return err
		}
		own, err := client.Dial(options)
		if err != nil {
			return err
		}
		w := worker.New(own, floodQueue, worker.Options{
			MaxConcurrentWorkflowTaskPollers: *pollers,
			MaxConcurrentActivityTaskPollers: *pollers,
		})
		w.RegisterWorkflowWithOptions(f.flood, workflow.RegisterOptions{Name: "Flood"})
		w.RegisterActivity(nothing)
		if err := w.Start(); err != nil {
			return err
		}
		f.clients = append(f.clients, caller)
	}
	return serve(f.run)
}

func start(ctx context.Context, c client.Client, id, queue string) error {
	_, err := c.ExecuteWorkflow(ctx, client.StartWorkflowOptions{ID: id, TaskQueue: queue}, "Flood")
	return err
}

// call makes one call of an offer. A caller that waits for its workflow does so until end is done.
func (f *flooder) call(end context.Context, o offer) error {
	number := f.next.Add(1)
	c, id := f.clients[number%int64(len(f.clients))], fmt.Sprint("run-", number)
	ctx, cancel := context.WithTimeout(end, sdkTimeout)
	defer cancel()
	switch {
	case o.Kind == "start" && o.Rate == 0:
		done := make(chan struct{})
		f.waiting.Store(id, done)
		if err := start(ctx, c, id, floodQueue); err != nil {
			return err
		}
		select {
		case <-done:
		case <-end.Done():
		}
		return nil
	case o.Kind == "start":
		return start(ctx, c, id, floodQueue)
	case o.Kind == "fill":
		return start(ctx, c, id, "unpolled")
	case o.Kind == "describe":
		_, err := c.DescribeWorkflowExecution(ctx, readID, "")
		return err
	case o.Kind == "history":
		_, err := c.GetWorkflowHistory(ctx, readID, "", false, 0).Next()
		return err
	case o.Kind == "count":
		request := &workflowservice.CountWorkflowExecutionsRequest{Query: "WorkflowId != 'none'"}
		_, err := c.CountWorkflow(ctx, request)
		return err
	}
	panic("unknown kind " + o.Kind)
}

// fill stores the run that is read, and o.Runs others.
func (f *flooder) fill(o offer) error {
	ctx := context.Background()
	err := start(ctx, f.clients[0], readID, "unpolled")
	for n := 0; n < readEvents && err == nil; n++ {
		err = f.clients[0].SignalWorkflow(ctx, readID, "", "note", n)
	}
	failures := make([]error, o.Callers)
	var callers sync.WaitGroup
	for caller := range o.Callers {
		callers.Go(func() {
			for n := caller; n < o.Runs && failures[caller] == nil; n += o.Callers {
				failures[caller] = f.call(ctx, o)
			}
		})
	}
	callers.Wait()
	return errors.Join(append(failures, err)...)
}

func (f *flooder) run(o offer) (served, error) {
	if o.Kind == "fill" {
		return served{}, f.fill(o)
	}
	seconds := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	began := time.Now()
	from := began.Add(seconds(o.SettleSeconds))
	until := from.Add(seconds(o.Seconds))
	// A deadline would shorten the timeouts of the last calls.
	end, cancel := context.WithCancel(context.Background())
	time.AfterFunc(time.Until(until), cancel)
	var answered, failed atomic.Int64
	call := func() {
		err := f.call(end, o)
		if end.Err() != nil || time.Now().Before(from) {
			return
		} else if err == nil {
			answered.Add(1)
		} else {
			failed.Add(1)
		}
	}
	var calls sync.WaitGroup
	for range o.Callers {
		calls.Go(func() {
			for end.Err() == nil {
				call()
			}
		})
	}
	for sent := 0; end.Err() == nil; time.Sleep(5 * time.Millisecond) {
		for ; float64(sent) < time.Since(began).Seconds()*o.Rate; sent++ {
			calls.Go(call)
		}
	}
	calls.Wait()
	return served{answered.Load(), failed.Load(), from.UTC(), until.UTC()}, nil
}
