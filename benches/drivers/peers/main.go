// The clients of "kvnode-benches peers"; see benches/src/commands/peers.rs. Arguments: SYSTEM ADDRESSES.
//
// It stores its keys, and then answers each line of its input with one line:
//
//	prepare WORKLOAD WORKERS KEYS   "ready", or "unsupported"
//	run MILLISECONDS                the operations, the seconds, and the 50th and 99th percentiles in seconds
//	finish                          "done", after it has closed the workload's connections
//	sum                             the sum of all accounts
package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strings"
	"sync"
	"time"
)

const keyCount, accountCount, valueBytes, watchedKey = 10_000, 1000, 128, "watched"

var ctx = context.Background()

// system is a cluster with its client. Any failure ends the program.
type system interface {
	// create stores a key or an account that does not exist yet.
	create(key string, value []byte)
	createAccount(name string)
	write(key string, value []byte)
	read(key string)
	balance(account string) int
	// transfer reads two accounts, commits their new balances, and repeats that after a conflict.
	transfer(from, to string)
	// watch opens a connection of its own, and returns when later writes of watchedKey will reach receive.
	watch(number int, receive func(value []byte)) (stop func())
}

// adder is a system that transfers in one call, without reading.
type adder interface{ transferBlindly(from, to string) }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func checked[T any](value T, err error) T {
	check(err)
	return value
}

func inParallel(count int, work func(i int)) {
	var running sync.WaitGroup
	running.Add(count)
	for i := 0; i < count; i++ {
		go func(i int) {
			defer running.Done()
			work(i)
		}(i)
	}
	running.Wait()
}

func names(prefix string, count int) (all []string) {
	for i := 0; i < count; i++ {
		all = append(all, fmt.Sprintf("%s-%06d", prefix, i))
	}
	return all
}

var keys, accounts, value = names("key", keyCount), names("account", accountCount), make([]byte, valueBytes)

// workload is a closed loop. Each of its calls counts as so many operations.
type workload struct {
	workers, operations int
	call                func(*rand.Rand)
	stops               []func()
}

func prepare(s system, name string, workers, count int) *workload {
	w := &workload{workers: workers, operations: 1}
	between := func(transfer func(from, to string)) func(*rand.Rand) {
		return func(r *rand.Rand) {
			from, to := r.Intn(count), r.Intn(count-1)
			if to >= from {
				to++
			}
			transfer(accounts[from], accounts[to])
		}
	}
	switch blind, isAdder := s.(adder); {
	case name == "write":
		w.call = func(r *rand.Rand) { s.write(keys[r.Intn(count)], value) }
	case name == "read":
		w.call = func(r *rand.Rand) { s.read(keys[r.Intn(count)]) }
	case name == "transfer":
		w.call = between(s.transfer)
	case name == "one-call" && isAdder:
		w.call = between(blind.transferBlindly)
	case name == "watch":
		return prepareWatchers(s, workers)
	default:
		return nil
	}
	return w
}

// prepareWatchers makes a workload whose call writes a new value, and waits until every watcher has it.
func prepareWatchers(s system, count int) *workload {
	w := &workload{workers: 1, operations: count, stops: make([]func(), count)}
	received := make([]chan string, count)
	inParallel(count, func(i int) {
		received[i] = make(chan string, 16)
		w.stops[i] = s.watch(i, func(value []byte) { received[i] <- string(value) })
	})
	w.call = func(r *rand.Rand) {
		text := fmt.Sprintf("%0*d", valueBytes, r.Int63())
		s.write(watchedKey, []byte(text))
		for _, values := range received {
			for <-values != text {
			}
		}
	}
	return w
}

func (w *workload) run(length time.Duration) string {
	start, byWorker := time.Now(), make([][]time.Duration, w.workers)
	inParallel(w.workers, func(i int) {
		random := rand.New(rand.NewSource(start.UnixNano() + int64(i)))
		for began := time.Since(start); began < length || len(byWorker[i]) == 0; {
			w.call(random)
			ended := time.Since(start)
			byWorker[i], began = append(byWorker[i], ended-began), ended
		}
	})
	seconds, all := time.Since(start).Seconds(), []time.Duration(nil)
	for _, latencies := range byWorker {
		all = append(all, latencies...)
	}
	sort.Slice(all, func(i, j int) bool { return all[i] < all[j] })
	return fmt.Sprint(len(all)*w.operations, seconds, all[len(all)/2].Seconds(), all[len(all)*99/100].Seconds())
}

// forEach calls work for all names, several at a time.
func forEach(all []string, work func(i int, name string)) {
	const workers = 64
	inParallel(workers, func(i int) {
		for ; i < len(all); i += workers {
			work(i, all[i])
		}
	})
}

func main() {
	s := map[string]func(addresses []string) system{
		"kvnode": newPlainKeys, "collection": newCollection, "etcd": newEtcd, "ZooKeeper": newZooKeeper, "PostgreSQL": newPostgres,
	}[os.Args[1]](strings.Split(os.Args[2], ","))
	rand.New(rand.NewSource(1)).Read(value)
	forEach(append(keys, watchedKey), func(_ int, key string) { s.create(key, value) })
	forEach(accounts, func(_ int, name string) { s.createAccount(name) })
	var current *workload
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var command, name string
		var workers, count, milliseconds int
		switch _, _ = fmt.Sscan(lines.Text(), &command); command {
		case "prepare":
			checked(fmt.Sscan(lines.Text(), &command, &name, &workers, &count))
			if current = prepare(s, name, workers, count); current == nil {
				fmt.Println("unsupported")
			} else {
				fmt.Println("ready")
			}
		case "run":
			checked(fmt.Sscan(lines.Text(), &command, &milliseconds))
			fmt.Println(current.run(time.Duration(milliseconds) * time.Millisecond))
		case "finish":
			inParallel(len(current.stops), func(i int) { current.stops[i]() })
			fmt.Println("done")
		case "sum":
			balances, sum := make([]int, accountCount), 0
			forEach(accounts, func(i int, name string) { balances[i] = s.balance(name) })
			for _, balance := range balances {
				sum += balance
			}
			fmt.Println(sum)
		}
	}
}
