package main

import (
	"context"
	"sync"
	"time"

	"go.temporal.io/sdk/activity"
	"go.temporal.io/sdk/workflow"
)

type reader struct{ text string }

// An activitySpan lasts from the start of a workflow's first activity to the start of its latest one.
type activitySpan struct{ first, latest time.Time }

// activitySpans has an activitySpan for each workflow ID, from its first activity until its load takes it.
var activitySpans sync.Map

// Read is the activity: it returns a part of a text.
func (r *reader) Read(ctx context.Context, start, length int) (string, error) {
	id, now := activity.GetInfo(ctx).WorkflowExecution.ID, time.Now()
	if known, isKnown := activitySpans.LoadOrStore(id, activitySpan{now, now}); isKnown {
		activitySpans.Store(id, activitySpan{known.(activitySpan).first, now})
	}
	return r.text[min(start, len(r.text)):min(start+length, len(r.text))], nil
}

// Steps runs activities in a row, and returns the total length of their results, as in steps.py.
func Steps(ctx workflow.Context, steps, length int) (int, error) {
	ctx = workflow.WithStartToCloseTimeout(ctx, time.Minute)
	total := 0
	for step := range steps {
		var result string
		if err := workflow.ExecuteActivity(ctx, "Read", step*length, length).Get(ctx, &result); err != nil {
			return 0, err
		}
		total += len(result)
	}
	return total, nil
}
