// Waits for a workflow, an update and a standalone activity, without retries of its own.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"go.temporal.io/sdk/client"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ctx := context.Background()
	c, err := client.Dial(client.Options{HostPort: os.Getenv("EVERSPAN_ADDRESS")})
	check(err)
	results := make(chan string)
	wait := func(get func(context.Context, any) error) {
		var result string
		check(get(ctx, &result))
		results <- result
	}
	go wait(c.GetWorkflow(ctx, "door", "").Get)
	go wait(c.GetActivityHandle(client.GetActivityHandleOptions{ActivityID: "bell"}).Get)
	update, err := c.UpdateWorkflow(ctx, client.UpdateWorkflowOptions{
		WorkflowID: "door", UpdateName: "enter", WaitForStage: client.WorkflowUpdateStageCompleted,
	})
	check(err)
	go wait(update.Get)
	fmt.Println(<-results, <-results, <-results)
}
