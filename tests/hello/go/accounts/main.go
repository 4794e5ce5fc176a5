// A worker for accounts, which runs until it is killed. EVERSPAN_ADDRESS names the server.
package main

import (
	"log"
	"os"

	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

// Account collects deposits until one is 0.
func Account(ctx workflow.Context) ([]int, error) {
	deposits := []int{}
	if err := workflow.SetQueryHandler(ctx, "deposits", func() ([]int, error) { return deposits, nil }); err != nil {
		return nil, err
	}
	pay := func(_ workflow.Context, amount int) ([]int, error) {
		deposits = append(deposits, amount)
		return deposits, nil
	}
	if err := workflow.SetUpdateHandler(ctx, "pay", pay); err != nil {
		return nil, err
	}
	for amount := 1; amount != 0; {
		workflow.GetSignalChannel(ctx, "deposit").Receive(ctx, &amount)
		deposits = append(deposits, amount)
	}
	return deposits, nil
}

func main() {
	c, err := client.Dial(client.Options{HostPort: os.Getenv("EVERSPAN_ADDRESS"), Identity: "worker"})
	if err != nil {
		log.Fatal(err)
	}
	w := worker.New(c, "accounts", worker.Options{})
	w.RegisterWorkflow(Account)
	log.Fatal(w.Run(nil))
}
