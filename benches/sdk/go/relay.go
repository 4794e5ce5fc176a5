package main

import (
	"bytes"
	"flag"
	"fmt"
	"log"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"time"
)

const (
	chunkBytesMax     = 64 << 10
	chunksInFlightMax = 1024
)

// A network delays all bytes in both directions. Unlike netem, it needs no kernel module.
type network struct {
	delay          time.Duration
	chunks, heldNs atomic.Int64
}

// traffic is what a network has delivered so far, and the sum of the actual delays.
type traffic struct {
	Chunks int64   `json:"chunks"`
	HeldMs float64 `json:"held_ms"`
}

// relay forwards TCP connections, and answers each request with its traffic.
func relay(arguments []string) error {
	// Idle threads would spin on the cores that the servers need.
	runtime.GOMAXPROCS(1)
	var n network
	flags := flag.NewFlagSet("relay", flag.ExitOnError)
	flags.DurationVar(&n.delay, "delay", 0, "the delay in each direction")
	flags.Parse(arguments)
	for _, route := range flags.Args() {
		address, target, found := strings.Cut(route, "=")
		if !found {
			return fmt.Errorf("expected LISTEN=TARGET, not %q", route)
		}
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		go n.accept(listener, target)
	}
	return serve(func(struct{}) (traffic, error) {
		return traffic{n.chunks.Load(), float64(n.heldNs.Load()) / 1e6}, nil
	})
}

func (n *network) accept(listener net.Listener, target string) {
	for {
		near, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		far, err := net.Dial("tcp", target)
		if err != nil {
			// The target is still starting, and the caller tries again.
			near.Close()
			continue
		}
		go n.forward(near, far)
		go n.forward(far, near)
	}
}

// forward keeps reading while earlier chunks wait, so their delays do not add up.
func (n *network) forward(from, to net.Conn) {
	type chunk struct {
		data    []byte
		arrived time.Time
	}
	inFlight := make(chan chunk, chunksInFlightMax)
	go func() {
		defer close(inFlight)
		buffer := make([]byte, chunkBytesMax)
		for {
			length, err := from.Read(buffer)
			if err != nil {
				return
			}
			inFlight <- chunk{bytes.Clone(buffer[:length]), time.Now()}
		}
	}()
	alarm := newAlarm()
	defer alarm.Close()
	defer to.Close()
	for next := range inFlight {
		alarm.sleepUntil(next.arrived.Add(n.delay))
		n.chunks.Add(1)
		n.heldNs.Add(time.Since(next.arrived).Nanoseconds())
		if _, err := to.Write(next.data); err != nil {
			from.Close()
		}
	}
}
