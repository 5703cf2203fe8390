// The driver of the Go client; see driver.rs. It cancels a call through its context. Arguments: ENDPOINTS CREDENTIAL_FILE.
package main

import (
	"bufio"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log"
	"math"
	"math/big"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"

	"kvnode"
)

type state struct {
	kv    *kvnode.Client
	lock  *kvnode.Lock
	watch *kvnode.Watch
}

func duration(text string, unit time.Duration) time.Duration {
	return time.Duration(must(strconv.Atoi(text))) * unit
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

type (
	digest   []byte
	document map[string]any
)

// fromWords consumes a value. It varies the types of bytes and objects as programs do.
func fromWords(words *[]string) any {
	kind, rest := (*words)[0][0], (*words)[0][1:]
	*words = (*words)[1:]
	switch kind {
	case 't', 'f':
		return kind == 't'
	case 'i':
		number, _ := new(big.Int).SetString(rest, 10)
		if number.IsInt64() {
			return number.Int64()
		}
		return number
	case 'd':
		return math.Float64frombits(must(strconv.ParseUint(rest, 10, 64)))
	case 's':
		return string(must(hex.DecodeString(rest)))
	case 'b':
		bytes := append([]byte{}, must(hex.DecodeString(rest))...)
		return []any{bytes, digest(bytes), &bytes}[len(bytes)%3]
	case 'l':
		list := make([]any, must(strconv.Atoi(rest)))
		for i := range list {
			list[i] = fromWords(words)
		}
		return list
	case 'o':
		object := map[string]any{}
		for left := must(strconv.Atoi(rest)); left > 0; left-- {
			name := fromWords(words).(string)
			object[name] = fromWords(words)
		}
		return []any{object, document(object), &object}[len(object)%3]
	}
	return nil
}

func toWords(value any) string {
	switch v := value.(type) {
	case nil:
		return "null"
	case int64, *big.Int:
		return fmt.Sprintf("i%d", v)
	case float64:
		return fmt.Sprintf("d%d", math.Float64bits(v))
	case string:
		return fmt.Sprintf("s%x", v)
	case []byte:
		return fmt.Sprintf("b%x", v)
	case []any:
		words := fmt.Sprintf("l%d", len(v))
		for _, element := range v {
			words += " " + toWords(element)
		}
		return words
	case map[string]any:
		// A space sorts before the digits of a longer name.
		var members []string
		for name, member := range v {
			members = append(members, " "+toWords(name)+" "+toWords(member))
		}
		sort.Strings(members)
		return fmt.Sprintf("o%d", len(v)) + strings.Join(members, "")
	}
	return fmt.Sprint(value)
}

const collection = "effects"

var errBlocked = fmt.Errorf("a counter is no number: %w", kvnode.ErrNotApplied)

// parts returns the transaction's part for each kind of keys.
func parts(tx *kvnode.Tx, space string) []*kvnode.Tx {
	if space != "Mixed" {
		return []*kvnode.Tx{tx}
	}
	return []*kvnode.Tx{tx, tx.Collection(collection)}
}

func raiseCounters(parts []*kvnode.Tx, key string, wait time.Duration) error {
	counters := make([]any, len(parts))
	for i, part := range parts {
		counters[i] = int64(0)
		if err := part.GetMany(map[string]any{"other": new(any), key: &counters[i]}); err != nil {
			return err
		}
	}
	time.Sleep(wait)
	for i, part := range parts {
		counter, isNumber := counters[i].(int64)
		if !isNumber {
			return errBlocked
		}
		part.Put(key, counter+1)
	}
	return nil
}

func (s *state) count(ctx context.Context, space, form, key string, wait time.Duration) error {
	keys, runs := s.kv.KeySpace, 0
	if space == "Collection" {
		keys = s.kv.Collection(collection).KeySpace
	}
	if form == "OneCall" && space != "Mixed" {
		_, err := keys.Commit(ctx, kvnode.OpGet("other"), kvnode.OpAdd(key, 1))
		return err
	}
	return keys.Transact(ctx, func(tx *kvnode.Tx) error {
		if form == "Function" {
			return raiseCounters(parts(tx, space), key, wait)
		}
		runs++
		for _, part := range parts(tx, space) {
			part.Put(fmt.Sprint(key, "/", runs), 1)
		}
		return nil
	})
}

func (s *state) burst(ctx context.Context, prefix string, calls int) string {
	outcomes := make([]byte, calls)
	var running sync.WaitGroup
	for i := range outcomes {
		running.Add(1)
		go func(i int) {
			defer running.Done()
			switch _, err := s.kv.Add(ctx, fmt.Sprint(prefix, "/", i), 1); {
			case err == nil:
				outcomes[i] = 'D'
			case errors.Is(err, kvnode.ErrNotApplied):
				outcomes[i] = 'N'
			case errors.Is(err, kvnode.ErrOutcomeUnknown):
				outcomes[i] = 'U'
			default:
				log.Fatal("the error has no outcome: ", err)
			}
		}(i)
	}
	running.Wait()
	return string(outcomes)
}

func (s *state) execute(ctx context.Context, command string, args []string) (value any, err error) {
	switch command {
	case "put":
		words := args[1:]
		_, err = s.kv.Put(ctx, args[0], fromWords(&words))
	case "value":
		err = s.kv.Get(ctx, args[0], &value)
		return toWords(value), err
	case "get":
		var number int
		if err = s.kv.Get(ctx, args[0], &number); errors.Is(err, kvnode.ErrNotFound) {
			err = nil
		}
		return number, err
	case "add":
		_, err = s.kv.Add(ctx, args[0], 1)
	case "burst":
		return s.burst(ctx, args[0], must(strconv.Atoi(args[1]))), nil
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
	case "count":
		err = s.count(ctx, args[0], args[1], args[2], duration(args[3], time.Second))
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
