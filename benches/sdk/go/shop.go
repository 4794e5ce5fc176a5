package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	api "go.temporal.io/api/workflowservice/v1"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/log"
	"go.temporal.io/sdk/worker"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

const callTimeout = 2 * time.Minute

// A shopRequest names the work to do before the reply.
type shopRequest struct {
	// Numbers of the orders to start, and of those to signal and to wait for.
	Open []int `json:"open"`
	Pay  []int `json:"pay"`
	// Megabytes of activity results to write.
	WriteMB int `json:"write_mb"`
	// The reply has the tally since the last report, and counts the open orders.
	Report bool `json:"report"`
}

// A tally has the results of the steady load, and of the signals.
type tally struct {
	Completed  int      `json:"completed"`
	SlowestMs  float64  `json:"slowest_ms"`
	Errors     []string `json:"errors"`
	OpenOrders int64    `json:"open_orders"`
}

// A period collects the results of all work that began between two reports.
type period struct {
	sync.Mutex
	tally
	running sync.WaitGroup
}

type shop struct {
	sync.Mutex
	client client.Client
	period *period
}

// startWorker runs a worker, and returns its client, which balances over all addresses.
func startWorker(addresses []string) (client.Client, error) {
	nodes, state := manual.NewBuilderWithScheme("nodes"), resolver.State{}
	for _, address := range addresses {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
	}
	nodes.InitialState(state)
	handler := slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})
	c, err := client.Dial(client.Options{
		HostPort: "nodes:///everspan", Logger: log.NewStructuredLogger(slog.New(handler)),
		ConnectionOptions: client.ConnectionOptions{DialOptions: []grpc.DialOption{grpc.WithResolvers(nodes), grpc.WithNoProxy()}},
	})
	if err != nil {
		return nil, err
	}
	noise := make([]byte, 1_000_000)
	rand.Read(noise)
	w := worker.New(c, queue, worker.Options{MaxConcurrentWorkflowTaskPollers: 16, MaxConcurrentActivityTaskPollers: 8})
	w.RegisterWorkflow(Steps)
	w.RegisterWorkflow(Order)
	w.RegisterActivity(&reader{base64.StdEncoding.EncodeToString(noise)})
	return c, w.Start()
}

// runShop runs a worker and a steady load.
func runShop(arguments []string) error {
	flags := flag.NewFlagSet("shop", flag.ExitOnError)
	interval := flags.Duration("interval", 100*time.Millisecond, "time between two workflows of the steady load")
	flags.Parse(arguments)
	c, err := startWorker(flags.Args())
	if err != nil {
		return err
	}
	s := &shop{client: c, period: &period{}}
	go s.repeat(*interval, func(ctx context.Context) error { return load{Steps: 1, Length: 1000}.execute(ctx, c) })
	go s.repeat(5*time.Second, func(ctx context.Context) error {
		_, err := c.ListWorkflow(ctx, &api.ListWorkflowExecutionsRequest{PageSize: 20})
		return err
	})
	return serve(s.answer)
}

func (s *shop) repeat(interval time.Duration, work func(context.Context) error) {
	for range time.Tick(interval) {
		go s.measure(work)
	}
}

func (s *shop) measure(work func(context.Context) error) {
	s.Lock()
	own, began := s.period, time.Now()
	own.running.Add(1)
	s.Unlock()
	defer own.running.Done()
	err := withTimeout(work)
	own.Lock()
	defer own.Unlock()
	own.SlowestMs = max(own.SlowestMs, time.Since(began).Seconds()*1000)
	if err != nil {
		own.Errors = append(own.Errors, err.Error())
	} else {
		own.Completed++
	}
}

func withTimeout(work func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return work(ctx)
}

func (s *shop) answer(request shopRequest) (*tally, error) {
	var many, few errgroup.Group
	many.SetLimit(256)
	few.SetLimit(8)
	for _, number := range request.Open {
		many.Go(func() error {
			return withTimeout(func(ctx context.Context) error { return openOrder(ctx, s.client, number) })
		})
	}
	for _, number := range request.Pay {
		few.Go(func() error {
			s.measure(func(ctx context.Context) error { return payOrder(ctx, s.client, number) })
			return nil
		})
	}
	for range request.WriteMB {
		s.measure(func(ctx context.Context) error { return load{Steps: 2, Length: 500_000}.execute(ctx, s.client) })
	}
	few.Wait()
	if err := many.Wait(); err != nil || !request.Report {
		return nil, err
	}
	s.Lock()
	ended := s.period
	s.period = &period{}
	s.Unlock()
	ended.running.Wait()
	began := time.Now()
	if err := withTimeout(func(ctx context.Context) (err error) {
		ended.OpenOrders, err = countOpenOrders(ctx, s.client)
		return err
	}); err != nil {
		ended.Errors = append(ended.Errors, fmt.Sprintf("the count failed after %s: %v", time.Since(began), err))
	}
	return &ended.tally, nil
}
