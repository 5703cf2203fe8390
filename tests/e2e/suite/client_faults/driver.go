// The driver of the Go client; see driver.rs. It cancels a call through its context. Arguments: ENDPOINTS CREDENTIAL_FILE.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"kvnode"
)

type state struct {
	kv    *kvnode.Client
	lock  *kvnode.Lock
	watch *kvnode.Watch
}

func duration(text string, unit time.Duration) time.Duration {
	count, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return time.Duration(count) * unit
}

func (s *state) execute(ctx context.Context, command string, args []string) (value any, err error) {
	switch command {
	case "get":
		var number int
		if err = s.kv.Get(ctx, args[0], &number); errors.Is(err, kvnode.ErrNotFound) {
			err = nil
		}
		return number, err
	case "add":
		_, err = s.kv.Add(ctx, args[0], 1)
	case "transfer":
		err = s.kv.Transact(ctx, func(tx *kvnode.Tx) error {
			var from, to int
			err := tx.GetMany(map[string]any{args[0]: &from, args[1]: &to})
			tx.Put(args[0], from-1)
			tx.Put(args[1], to+1)
			return err
		})
	case "commit":
		_, err = s.kv.Commit(ctx, kvnode.OpPut(args[2], 1, kvnode.IfAbsent()), kvnode.OpAdd(args[0], -1), kvnode.OpAdd(args[1], 1))
	case "locked":
		var lock *kvnode.Lock
		if lock, err = s.kv.Lock(ctx, args[0], time.Hour); err == nil {
			err = lock.Unlock(ctx)
		}
	case "lock":
		s.lock, err = s.kv.Lock(ctx, args[0], duration(args[1], time.Second))
	case "held":
		return s.lock.Context().Err() == nil, nil
	case "watch":
		s.watch, err = s.kv.Collection(args[0]).Watch(ctx, kvnode.Query{})
	case "next":
		events, err := s.watch.Next()
		if err != nil {
			return nil, err
		}
		return events[0].Key, nil
	case "cancel":
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		time.AfterFunc(duration(args[0], time.Microsecond), cancel)
		return s.execute(ctx, args[1], args[2:])
	default:
		log.Fatal(command, " is no command")
	}
	return "", err
}

func main() {
	kv, err := kvnode.New(kvnode.Config{Endpoints: os.Args[1], TokenFile: os.Args[2]})
	if err != nil {
		log.Fatal(err)
	}
	s := state{kv: kv}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		switch value, err := s.execute(context.Background(), words[0], words[1:]); {
		case err == nil:
			fmt.Println("ok", value)
		case errors.Is(err, kvnode.ErrNotApplied):
			fmt.Printf("not-applied %q\n", err)
		case errors.Is(err, kvnode.ErrOutcomeUnknown):
			fmt.Printf("unknown %q\n", err)
		default:
			log.Fatal("the error has no outcome: ", err)
		}
	}
}
