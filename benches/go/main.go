// The workflows of `everspan-benches echo`, driven through Go's gRPC library, against a server that runs:
//
//	go run . -address 127.0.0.1:7233 -pid PID -n 10000 -c 64
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"go.temporal.io/api/workflowservice/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// The unit of times in /proc, on every Linux.
const tick = 10 * time.Millisecond

func main() {
	address := flag.String("address", "", "HOST:PORT of the server")
	pids := flag.String("pid", "", "the server's process, or several with commas between")
	count := flag.Int("n", 10000, "workflows")
	callers := flag.Int("c", 64, "callers that start workflows")
	pollers := flag.Int("pollers", 32, "pollers of workflow tasks, and as many of activities")
	flag.Parse()
	if *address == "" || *pids == "" || min(*count, *callers, *pollers) < 1 {
		fmt.Fprintln(os.Stderr, "-address and -pid are required, and numbers must be positive")
		flag.Usage()
		os.Exit(2)
	}
	if err := measure(*address, strings.Split(*pids, ","), *count, *callers, *pollers); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func measure(address string, pids []string, count, callers, pollers int) error {
	connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer connection.Close()
	load := newEchoLoad(workflowservice.NewWorkflowServiceClient(connection), count)

	serverBefore, err := processorTime(pids)
	if err != nil {
		return err
	}
	begin := time.Now()
	if err := load.run(context.Background(), callers, pollers); err != nil {
		return err
	}
	seconds := time.Since(begin).Seconds()
	serverAfter, err := processorTime(pids)
	var own syscall.Rusage
	if err := errors.Join(err, syscall.Getrusage(syscall.RUSAGE_SELF, &own)); err != nil {
		return err
	}

	msEach := func(total time.Duration) float64 { return total.Seconds() * 1000 / float64(count) }
	fmt.Printf("echo %d workflows in %.1f s: %.0f/s; server %.3f ms CPU each, clients %.3f ms\n",
		count, seconds, float64(count)/seconds,
		msEach(serverAfter-serverBefore), msEach(time.Duration(own.Utime.Nano()+own.Stime.Nano())))
	return nil
}

// processorTime is what these processes have used so far, in user and system mode.
func processorTime(pids []string) (time.Duration, error) {
	var total time.Duration
	for _, pid := range pids {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		if err != nil {
			return 0, fmt.Errorf("no process %s: %w", pid, err)
		}
		// The name of the process comes first, in parentheses, and may have spaces.
		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		for _, field := range fields[11:13] {
			ticks, err := strconv.Atoi(field)
			if err != nil {
				return 0, err
			}
			total += time.Duration(ticks) * tick
		}
	}
	return total, nil
}
