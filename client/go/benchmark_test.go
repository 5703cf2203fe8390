package kvnode

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// BenchmarkConcurrentCalls keeps 256 calls in flight at three durable nodes. Its CPU time is that of each operation.
func BenchmarkConcurrentCalls(b *testing.B) {
	const goroutines, keyCount, valueBytes = 256, 10_000, 100
	r := newRing(3)
	r.isDurable, r.env = true, []string{"KVNODE_SUSPECT_AFTER=2s", "KVNODE_DEAD_AFTER=3s"}
	b.Cleanup(r.close)
	r.startAll(b)
	nodesTime := func() (sum time.Duration) {
		for _, node := range r.nodes {
			sum += cpuTime(node.Process.Pid)
		}
		return sum
	}
	keys, value := make([]string, keyCount), make([]byte, valueBytes)
	for i := range keys {
		keys[i] = fmt.Sprint("key", i)
	}
	run := func(count int, call func(key string) error) {
		var started atomic.Int64
		concurrently(goroutines, func(int) {
			for i := started.Add(1); i <= int64(count); i = started.Add(1) {
				ok(call(keys[i%keyCount]))
			}
		})
	}
	for _, mode := range []string{"single", "combined"} {
		kv := connect(b, Config{Endpoints: r.endpoints(), DisableCombining: mode == "single"})
		var groups atomic.Int64
		for _, member := range awaitRoutes(b, kv, 3).members {
			yield := func() {
				groups.Add(1)
				runtime.Gosched()
			}
			member.combiner.yield.Store(&yield)
		}
		write := func(key string) error { return errorOf(kv.Put(ctx, key, value)) }
		read := func(key string) error { return kv.Get(ctx, key, new([]byte)) }
		measure := func(call func(string) error) func(*testing.B) {
			return func(b *testing.B) {
				began, client, nodes := time.Now(), cpuTime(os.Getpid()), nodesTime()
				groups.Store(0)
				run(b.N, call)
				b.ReportMetric(float64(b.N)/time.Since(began).Seconds(), "ops/s")
				b.ReportMetric(float64(cpuTime(os.Getpid())-client)/float64(b.N), "client-cpu-ns/op")
				b.ReportMetric(float64(nodesTime()-nodes)/float64(b.N), "nodes-cpu-ns/op")
				if groups.Load() > 0 {
					b.ReportMetric(float64(b.N)/float64(groups.Load()), "calls/request")
				}
			}
		}
		run(keyCount, write)
		b.Run("writes/"+mode, measure(write))
		b.Run("reads/"+mode, measure(read))
	}
}

// cpuTime returns a process's time in user and kernel mode, which Linux reports in hundredths of a second.
func cpuTime(pid int) time.Duration {
	stat := readText(fmt.Sprintf("/proc/%d/stat", pid))
	fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
	return time.Duration(must(strconv.Atoi(fields[11]))+must(strconv.Atoi(fields[12]))) * 10 * time.Millisecond
}
