// Examples of kvnode's native API. docs/guide/clients.md says how to generate the package kvnode/v1 and build them.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
)

var errUsage = errors.New(`usage:
  example transaction ENDPOINT[,ENDPOINT...] FROM TO AMOUNT
  example watch ENDPOINT[,ENDPOINT...] COLLECTION
  example lock ENDPOINT[,ENDPOINT...] NAME SECONDS`)

func run(ctx context.Context, args []string) error {
	if len(args) < 3 {
		return errUsage
	}
	nodes, err := dial(args[1])
	if err != nil {
		return err
	}
	number, notANumber := strconv.ParseInt(args[len(args)-1], 10, 64)
	switch {
	case args[0] == "transaction" && len(args) == 5 && notANumber == nil && args[2] != args[3]:
		return transfer(ctx, nodes, args[2], args[3], number)
	case args[0] == "watch" && len(args) == 3:
		return watch(ctx, nodes, args[2])
	case args[0] == "lock" && len(args) == 4 && notANumber == nil:
		return hold(ctx, nodes, args[2], number)
	}
	return errUsage
}

func main() {
	if err := run(context.Background(), os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, describe(err))
		os.Exit(1)
	}
}
