package main

import (
	"time"

	"go.temporal.io/sdk/workflow"
)

type reader struct{ text string }

// Read is the activity: it returns a part of a text.
func (r *reader) Read(start, length int) (string, error) {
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
