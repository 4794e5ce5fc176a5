package main

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"go.temporal.io/api/command/v1"
	"go.temporal.io/api/common/v1"
	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/serviceerror"
	"go.temporal.io/api/taskqueue/v1"
	api "go.temporal.io/api/workflowservice/v1"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/converter"
	"go.temporal.io/sdk/temporal"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
)

// One run in so many has the same customer, whose index is full of deletions.
const commonCustomerEvery, commonCustomer = 10, "common"

// A turnoverRequest names runs by their numbers, from First on.
type turnoverRequest struct {
	// "fill" stores closed runs as fast as possible, "run" runs workflows at an interval, and
	// "describe", "list_by_id" and "list_by_keyword" read. "count" returns the number of all runs.
	Action string `json:"action"`
	First  int    `json:"first"`
	Count  int    `json:"count"`
	// If positive, each new run deletes the one whose number is lower by this much.
	Kept       int     `json:"kept"`
	IntervalMs float64 `json:"interval_ms"`
}

type turnoverReply struct {
	LatenciesMs []float64 `json:"latencies_ms"`
	Runs        int64     `json:"runs"`
}

// A storedRun has the random ID and attributes that belong to a number.
type storedRun struct {
	id, customer string
	cents        int64
}

func storedRunOf(number int) storedRun {
	hash := sha256.Sum256(fmt.Append(nil, "stored", number))
	uuid := func(b []byte) string { return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16]) }
	run := storedRun{uuid(hash[:16]), uuid(hash[16:]), int64(binary.BigEndian.Uint32(hash[14:]) % 1_000_000)}
	if number%commonCustomerEvery == 0 {
		run.customer = commonCustomer
	}
	return run
}

type turnover struct{ client client.Client }

// runTurnover starts and deletes runs with random IDs and attributes.
func runTurnover(addresses []string) error {
	c, err := startWorker(addresses)
	if err != nil {
		return err
	}
	return serve(turnover{c}.answer)
}

func (t turnover) answer(request turnoverRequest) (*turnoverReply, error) {
	reply := &turnoverReply{}
	if request.Action == "count" {
		return reply, withTimeout(func(ctx context.Context) error {
			counted, err := t.client.CountWorkflow(ctx, &api.CountWorkflowExecutionsRequest{})
			reply.Runs = counted.GetCount()
			return err
		})
	}
	work := map[string]func(context.Context, storedRun) error{
		"fill": t.store, "run": t.run, "describe": t.describe, "list_by_id": t.listByID, "list_by_keyword": t.listByKeyword,
	}[request.Action]
	if work == nil {
		return nil, fmt.Errorf("unknown action %q", request.Action)
	}
	var group errgroup.Group
	var lock sync.Mutex
	if request.IntervalMs == 0 {
		group.SetLimit(256)
	}
	began := time.Now()
	for n := range request.Count {
		number, planned := request.First+n, began.Add(time.Duration(float64(n)*request.IntervalMs*float64(time.Millisecond)))
		time.Sleep(time.Until(planned))
		group.Go(func() error {
			return withTimeout(func(ctx context.Context) error {
				if err := work(ctx, storedRunOf(number)); err != nil {
					return fmt.Errorf("%s of run %d: %w", request.Action, number, err)
				}
				if request.IntervalMs > 0 {
					lock.Lock()
					reply.LatenciesMs = append(reply.LatenciesMs, time.Since(planned).Seconds()*1000)
					lock.Unlock()
				}
				if request.Kept == 0 {
					return nil
				}
				return t.delete(ctx, storedRunOf(number-request.Kept))
			})
		})
	}
	return reply, group.Wait()
}

// store completes a workflow in its first task, without a worker, which would be the bottleneck of the fill.
func (t turnover) store(ctx context.Context, run storedRun) error {
	attributes := map[string]*common.Payload{}
	for name, value := range map[string]any{"Customer": run.customer, "Cents": run.cents} {
		payload, err := converter.GetDefaultDataConverter().ToPayload(value)
		if err != nil {
			return err
		}
		attributes[name] = payload
	}
	var started *api.StartWorkflowExecutionResponse
	err := retry(ctx, func() (err error) {
		started, err = t.client.WorkflowService().StartWorkflowExecution(ctx, &api.StartWorkflowExecutionRequest{
			Namespace: "default", WorkflowId: run.id, RequestId: run.id, RequestEagerExecution: true,
			WorkflowType: &common.WorkflowType{Name: "Steps"}, TaskQueue: &taskqueue.TaskQueue{Name: queue},
			SearchAttributes: &common.SearchAttributes{IndexedFields: attributes},
		}, uncompressed)
		return err
	})
	if err != nil || started.EagerWorkflowTask == nil {
		return err
	}
	complete := &command.Command{
		CommandType: enums.COMMAND_TYPE_COMPLETE_WORKFLOW_EXECUTION,
		Attributes: &command.Command_CompleteWorkflowExecutionCommandAttributes{
			CompleteWorkflowExecutionCommandAttributes: &command.CompleteWorkflowExecutionCommandAttributes{},
		},
	}
	return completeTask(ctx, t.client, started.EagerWorkflowTask.TaskToken, complete)
}

func (t turnover) run(ctx context.Context, run storedRun) error {
	options := client.StartWorkflowOptions{ID: run.id, TaskQueue: queue, TypedSearchAttributes: temporal.NewSearchAttributes(
		temporal.NewSearchAttributeKeyKeyword("Customer").ValueSet(run.customer),
		temporal.NewSearchAttributeKeyInt64("Cents").ValueSet(run.cents),
	)}
	started, err := t.client.ExecuteWorkflow(ctx, options, Steps, 1, 100)
	if err != nil {
		return err
	}
	return started.Get(ctx, nil)
}

func (t turnover) delete(ctx context.Context, run storedRun) error {
	return retry(ctx, func() error {
		_, err := t.client.WorkflowService().DeleteWorkflowExecution(ctx, &api.DeleteWorkflowExecutionRequest{
			Namespace: "default", WorkflowExecution: &common.WorkflowExecution{WorkflowId: run.id},
		}, uncompressed)
		if serviceerror.ToStatus(err).Code() == codes.NotFound {
			// An interrupted benchmark has deleted it. The final count would show a lost run.
			return nil
		}
		return err
	})
}

func (t turnover) describe(ctx context.Context, run storedRun) error {
	_, err := t.client.DescribeWorkflowExecution(ctx, run.id, "")
	return err
}

func (t turnover) listByID(ctx context.Context, run storedRun) error {
	return t.list(ctx, fmt.Sprintf("WorkflowId = '%s'", run.id), 1)
}

func (t turnover) listByKeyword(ctx context.Context, _ storedRun) error {
	return t.list(ctx, fmt.Sprintf("Customer = '%s'", commonCustomer), 20)
}

func (t turnover) list(ctx context.Context, query string, expected int) error {
	page, err := t.client.ListWorkflow(ctx, &api.ListWorkflowExecutionsRequest{Query: query, PageSize: 20})
	if err == nil && len(page.Executions) != expected {
		return fmt.Errorf("%s returned %d runs instead of %d", query, len(page.Executions), expected)
	}
	return err
}
