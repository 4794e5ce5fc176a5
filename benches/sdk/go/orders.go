package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"time"

	"go.temporal.io/api/command/v1"
	"go.temporal.io/api/common/v1"
	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/serviceerror"
	"go.temporal.io/api/taskqueue/v1"
	api "go.temporal.io/api/workflowservice/v1"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/converter"
	"go.temporal.io/sdk/workflow"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"
)

const (
	// One order in so many first runs longSteps activities, which makes about 300 events.
	longEvery, longSteps = 2000, 50
	// The SDK names a timer after the ID of its first event.
	firstTimerID = "5"
)

// The SDK's gzip would slow the fill.
var uncompressed = grpc.UseCompressor("identity")

func orderID(number int) string {
	return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Append(nil, number)))
}

// Timers are spread over a week, a month from now.
func orderTimeout(number int) time.Duration {
	return 30*24*time.Hour + time.Duration(number*7919%604800)*time.Second
}

// Order stays open until it gets a signal or its timer fires. It returns its number plus the signal's.
func Order(ctx workflow.Context, number int) (int, error) {
	if number%longEvery == 0 {
		if _, err := Steps(ctx, longSteps, 1000); err != nil {
			return 0, err
		}
	}
	amount := 0
	workflow.NewSelector(ctx).
		AddFuture(workflow.NewTimer(ctx, orderTimeout(number)), func(workflow.Future) {}).
		AddReceive(workflow.GetSignalChannel(ctx, "pay"), func(c workflow.ReceiveChannel, _ bool) { c.Receive(ctx, &amount) }).
		Select(ctx)
	return number + amount, nil
}

// openOrder answers a short order's first task itself, because a worker would be the bottleneck of the fill.
func openOrder(ctx context.Context, c client.Client, number int) error {
	input, err := converter.GetDefaultDataConverter().ToPayloads(number)
	if err != nil {
		return err
	}
	var started *api.StartWorkflowExecutionResponse
	err = retry(ctx, func() (err error) {
		started, err = c.WorkflowService().StartWorkflowExecution(ctx, &api.StartWorkflowExecutionRequest{
			Namespace: "default", WorkflowId: orderID(number), RequestId: orderID(number), Input: input,
			WorkflowType: &common.WorkflowType{Name: "Order"}, TaskQueue: &taskqueue.TaskQueue{Name: queue},
			RequestEagerExecution: number%longEvery != 0,
		}, uncompressed)
		return err
	})
	if err != nil || started.EagerWorkflowTask == nil {
		return err
	}
	timer := &command.Command{
		CommandType: enums.COMMAND_TYPE_START_TIMER,
		Attributes: &command.Command_StartTimerCommandAttributes{StartTimerCommandAttributes: &command.StartTimerCommandAttributes{
			TimerId: firstTimerID, StartToFireTimeout: durationpb.New(orderTimeout(number)),
		}},
	}
	return completeTask(ctx, c, started.EagerWorkflowTask.TaskToken, timer)
}

// completeTask answers a workflow task with one command.
func completeTask(ctx context.Context, c client.Client, token []byte, only *command.Command) error {
	err := retry(ctx, func() error {
		_, err := c.WorkflowService().RespondWorkflowTaskCompleted(ctx, &api.RespondWorkflowTaskCompletedRequest{
			Namespace: "default", TaskToken: token, Commands: []*command.Command{only},
		}, uncompressed)
		return err
	})
	if serviceerror.ToStatus(err).Code() == codes.NotFound {
		// An earlier attempt has completed the task, or the worker gets it after its timeout.
		return nil
	}
	return err
}

// retry repeats a call after the errors that SDKs retry.
func retry(ctx context.Context, call func() error) error {
	for {
		err := call()
		code := serviceerror.ToStatus(err).Code()
		if ctx.Err() != nil || (code != codes.ResourceExhausted && code != codes.Unavailable) {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func payOrder(ctx context.Context, c client.Client, number int) error {
	if err := c.SignalWorkflow(ctx, orderID(number), "", "pay", 7); err != nil {
		return err
	}
	var result int
	if err := c.GetWorkflow(ctx, orderID(number), "").Get(ctx, &result); err != nil {
		return err
	}
	if result != number+7 {
		return fmt.Errorf("order %d returned %d", number, result)
	}
	return nil
}

func countOpenOrders(ctx context.Context, c client.Client) (int64, error) {
	query := "WorkflowType = 'Order' AND ExecutionStatus = 'Running'"
	counted, err := c.CountWorkflow(ctx, &api.CountWorkflowExecutionsRequest{Query: query})
	return counted.GetCount(), err
}
