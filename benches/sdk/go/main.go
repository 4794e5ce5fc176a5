// The part of the SDK benchmarks that is written in Go. The scripts in the parent folder run it.
//
//	driver work -text FILE [-pollers N] ADDRESS...
//	driver relay -delay 500us LISTEN=TARGET...
//	driver shop [-interval 100ms] ADDRESS...
//	driver turnover ADDRESS...
//	driver overload [-pollers N] ADDRESS...
//
// All commands print a line when they are ready. Then they answer each line of JSON on standard
// input with one on standard output, until the input ends.
package main

import (
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
)

func main() {
	commands := map[string]func([]string) error{
		"work": work, "relay": relay, "shop": runShop, "turnover": runTurnover, "overload": runOverload,
	}
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		log.Fatal("expected the command work, relay, shop, turnover or overload")
	}
	if err := commands[os.Args[1]](os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

// serve answers the requests on standard input.
func serve[Request, Reply any](answer func(Request) (Reply, error)) error {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	input.DisallowUnknownFields()
	if err := output.Encode("ready"); err != nil {
		return err
	}
	for {
		var request Request
		if err := input.Decode(&request); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		reply, err := answer(request)
		if err != nil {
			return err
		}
		if err := output.Encode(reply); err != nil {
			return err
		}
	}
}
