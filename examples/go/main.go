// Examples of the package in client/go. docs/guide/clients.md says how to build them.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"

	"kvnode"
)

var errUsage = errors.New(`usage:
  example transaction ENDPOINT[,ENDPOINT...] FROM TO AMOUNT
  example watch ENDPOINT[,ENDPOINT...] COLLECTION
  example lock ENDPOINT[,ENDPOINT...] NAME SECONDS
  example assign ENDPOINT[,ENDPOINT...] JOB WORKER
If the ring requires a login, set KVNODE_TOKEN_FILE to a file with a credential.`)

func run(ctx context.Context, args []string) error {
	if len(args) < 3 {
		return errUsage
	}
	kv, err := kvnode.New(kvnode.Config{Endpoints: args[1], TokenFile: os.Getenv("KVNODE_TOKEN_FILE")})
	if err != nil {
		return err
	}
	defer kv.Close()
	number, notANumber := strconv.Atoi(args[len(args)-1])
	switch {
	case args[0] == "transaction" && len(args) == 5 && notANumber == nil && args[2] != args[3]:
		return transfer(ctx, kv, args[2], args[3], number)
	case args[0] == "watch" && len(args) == 3:
		return watch(ctx, kv.Collection(args[2]))
	case args[0] == "lock" && len(args) == 4 && notANumber == nil:
		return hold(ctx, kv, args[2], number)
	case args[0] == "assign" && len(args) == 4:
		return assign(ctx, kv, args[2], args[3])
	}
	return errUsage
}

func main() {
	if err := run(context.Background(), os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
