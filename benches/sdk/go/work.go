package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/log"
	"go.temporal.io/sdk/worker"
)

const queue = "steps"

// A load is a number of workflows that start at a fixed interval.
type load struct {
	Count      int     `json:"count"`
	IntervalMs float64 `json:"interval_ms"`
	TimeoutMs  float64 `json:"timeout_ms"`
	Steps      int     `json:"steps"`
	Length     int     `json:"length"`
}

// An outcome has the times of one workflow, since the beginning of its load.
type outcome struct {
	PlannedMs float64 `json:"planned_ms"`
	EndedMs   float64 `json:"ended_ms"`
	Error     string  `json:"error"`
	// The mean time from the start of one activity to that of the next; 0 with only one.
	StepMs float64 `json:"step_ms"`
}

// work connects a client and a worker to each address, and runs loads.
func work(arguments []string) error {
	flags := flag.NewFlagSet("work", flag.ExitOnError)
	file := flags.String("text", "", "the file whose parts the activities return")
	pollers := flags.Int("pollers", 0, "polls of each kind for each worker (0: the SDK's default)")
	queued := flags.Bool("queued", false, "send activities through their queue, instead of eagerly")
	gzip := flags.Bool("gzip", true, "compress requests, as the SDK does by default")
	flags.Parse(arguments)
	if flags.NArg() == 0 {
		return errors.New("expected the address of a server")
	}
	text, err := os.ReadFile(*file)
	if err != nil {
		return err
	}
	handler := slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})
	logger := log.NewStructuredLogger(slog.New(handler))
	var clients []client.Client
	for _, address := range flags.Args() {
		options := client.Options{HostPort: address, Logger: logger}
		if !*gzip {
			options.ConnectionOptions.GrpcCompression = &client.GrpcCompressionNone{}
		}
		c, err := client.Dial(options)
		if err != nil {
			return err
		}
		w := worker.New(c, queue, worker.Options{
			MaxConcurrentWorkflowTaskPollers: *pollers,
			MaxConcurrentActivityTaskPollers: *pollers,
			DisableEagerActivities:           *queued,
		})
		w.RegisterWorkflow(Steps)
		w.RegisterActivity(&reader{string(text)})
		if err := w.Start(); err != nil {
			return err
		}
		clients = append(clients, c)
	}
	alarm := newAlarm()
	return serve(func(l load) ([]outcome, error) { return l.run(clients, alarm) })
}

// run is an open loop: no start waits for an earlier workflow.
func (l load) run(clients []client.Client, alarm alarm) ([]outcome, error) {
	if l.Count < 1 || l.TimeoutMs <= 0 {
		return nil, errors.New("count and timeout_ms must be positive")
	}
	outcomes, began := make([]outcome, l.Count), time.Now()
	at := func(ms float64) time.Time { return began.Add(time.Duration(ms * float64(time.Millisecond))) }
	var running sync.WaitGroup
	for number := range outcomes {
		own := &outcomes[number]
		own.PlannedMs = float64(number) * l.IntervalMs
		alarm.sleepUntil(at(own.PlannedMs))
		running.Go(func() {
			ctx, cancel := context.WithDeadline(context.Background(), at(own.PlannedMs+l.TimeoutMs))
			defer cancel()
			var err error
			if own.StepMs, err = l.executeTimed(ctx, clients[number%len(clients)]); err != nil {
				own.Error = err.Error()
			}
			own.EndedMs = time.Since(began).Seconds() * 1000
		})
	}
	running.Wait()
	return outcomes, nil
}

func (l load) execute(ctx context.Context, c client.Client) error {
	_, err := l.executeTimed(ctx, c)
	return err
}

// executeTimed runs one workflow, and returns the milliseconds per step.
func (l load) executeTimed(ctx context.Context, c client.Client) (float64, error) {
	run, err := c.ExecuteWorkflow(ctx, client.StartWorkflowOptions{TaskQueue: queue}, Steps, l.Steps, l.Length)
	if err != nil {
		return 0, err
	}
	var total int
	err = run.Get(ctx, &total)
	known, isKnown := activitySpans.LoadAndDelete(run.GetID())
	if err != nil {
		return 0, err
	}
	if total != l.Steps*l.Length {
		return 0, fmt.Errorf("the results have %d bytes instead of %d", total, l.Steps*l.Length)
	}
	if !isKnown || l.Steps < 2 {
		return 0, nil
	}
	own := known.(activitySpan)
	return own.latest.Sub(own.first).Seconds() * 1000 / float64(l.Steps-1), nil
}
