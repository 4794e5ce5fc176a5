package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"go.temporal.io/api/command/v1"
	"go.temporal.io/api/common/v1"
	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/taskqueue/v1"
	"go.temporal.io/api/workflowservice/v1"
	"google.golang.org/protobuf/types/known/durationpb"
)

const (
	namespace    = "default"
	identity     = "benches"
	payloadBytes = 100
	// As in the SDKs.
	pollTimeout = 70 * time.Second
)

var errFinished = errors.New("all workflows have finished")

// echoLoad starts workflows with one activity, and is their worker.
type echoLoad struct {
	client            workflowservice.WorkflowServiceClient
	queue             *taskqueue.TaskQueue
	payload           *common.Payloads
	count             int64
	started, finished atomic.Int64
}

func newEchoLoad(client workflowservice.WorkflowServiceClient, count int) *echoLoad {
	payload := &common.Payload{
		Metadata: map[string][]byte{"encoding": []byte("binary/plain")},
		Data:     make([]byte, payloadBytes),
	}
	return &echoLoad{
		client:  client,
		queue:   &taskqueue.TaskQueue{Name: "echo-" + uuid.NewString()[:8], Kind: enums.TASK_QUEUE_KIND_NORMAL},
		payload: &common.Payloads{Payloads: []*common.Payload{payload}},
		count:   int64(count),
	}
}

// run returns when all workflows have finished, or with the error of the first call that fails.
func (l *echoLoad) run(ctx context.Context, callers, pollers int) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	for range pollers {
		go func() { stop(l.runWorkflowTasks(ctx)) }()
		go func() { stop(l.runActivities(ctx)) }()
	}
	for range callers {
		go func() {
			if err := l.startWorkflows(ctx); err != nil {
				stop(err)
			}
		}()
	}
	<-ctx.Done()
	if cause := context.Cause(ctx); !errors.Is(cause, errFinished) {
		return cause
	}
	return nil
}

func (l *echoLoad) startWorkflows(ctx context.Context) error {
	for number := l.started.Add(1); number <= l.count; number = l.started.Add(1) {
		_, err := l.client.StartWorkflowExecution(ctx, &workflowservice.StartWorkflowExecutionRequest{
			Namespace:    namespace,
			RequestId:    uuid.NewString(),
			WorkflowId:   fmt.Sprintf("%s-%d", l.queue.Name, number),
			WorkflowType: &common.WorkflowType{Name: "echo"},
			TaskQueue:    l.queue,
			Input:        l.payload,
			Identity:     identity,
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (l *echoLoad) runWorkflowTasks(ctx context.Context) error {
	for {
		poll, cancel := context.WithTimeout(ctx, pollTimeout)
		task, err := l.client.PollWorkflowTaskQueue(poll, &workflowservice.PollWorkflowTaskQueueRequest{
			Namespace: namespace, TaskQueue: l.queue, Identity: identity,
		})
		cancel()
		if err != nil {
			return err
		}
		if len(task.TaskToken) == 0 {
			continue
		}
		isLast := task.PreviousStartedEventId != 0
		next := l.scheduleActivity
		if isLast {
			next = l.completeWorkflow
		}
		_, err = l.client.RespondWorkflowTaskCompleted(ctx, &workflowservice.RespondWorkflowTaskCompletedRequest{
			Namespace: namespace, TaskToken: task.TaskToken, Commands: []*command.Command{next()}, Identity: identity,
		})
		if err != nil {
			return err
		}
		if isLast && l.finished.Add(1) == l.count {
			return errFinished
		}
	}
}

func (l *echoLoad) runActivities(ctx context.Context) error {
	for {
		poll, cancel := context.WithTimeout(ctx, pollTimeout)
		task, err := l.client.PollActivityTaskQueue(poll, &workflowservice.PollActivityTaskQueueRequest{
			Namespace: namespace, TaskQueue: l.queue, Identity: identity,
		})
		cancel()
		if err != nil {
			return err
		}
		if len(task.TaskToken) == 0 {
			continue
		}
		_, err = l.client.RespondActivityTaskCompleted(ctx, &workflowservice.RespondActivityTaskCompletedRequest{
			Namespace: namespace, TaskToken: task.TaskToken, Result: l.payload, Identity: identity,
		})
		if err != nil {
			return err
		}
	}
}

func (l *echoLoad) scheduleActivity() *command.Command {
	return &command.Command{
		CommandType: enums.COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK,
		Attributes: &command.Command_ScheduleActivityTaskCommandAttributes{
			ScheduleActivityTaskCommandAttributes: &command.ScheduleActivityTaskCommandAttributes{
				ActivityId:          "1",
				ActivityType:        &common.ActivityType{Name: "echo"},
				TaskQueue:           l.queue,
				Input:               l.payload,
				StartToCloseTimeout: durationpb.New(time.Minute),
			},
		},
	}
}

func (l *echoLoad) completeWorkflow() *command.Command {
	return &command.Command{
		CommandType: enums.COMMAND_TYPE_COMPLETE_WORKFLOW_EXECUTION,
		Attributes: &command.Command_CompleteWorkflowExecutionCommandAttributes{
			CompleteWorkflowExecutionCommandAttributes: &command.CompleteWorkflowExecutionCommandAttributes{
				Result: l.payload,
			},
		},
	}
}
