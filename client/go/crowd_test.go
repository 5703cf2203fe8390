package kvnode

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"
)

// BenchmarkACrowdOnOneKey reports how often clients increment one key in ten seconds. Run it with -benchtime 1x.
func BenchmarkACrowdOnOneKey(b *testing.B) {
	r := newRing(3)
	b.Cleanup(r.close)
	r.startAll(b)
	for _, kind := range []string{"plain", "collection"} {
		for _, clients := range []int{64, 1000} {
			b.Run(fmt.Sprint(kind, "/", clients), func(b *testing.B) {
				var commits, failures atomic.Int64
				spaces := make([]KeySpace, clients)
				for i := range spaces {
					kv := connect(b, Config{Endpoints: r.endpoints()})
					if spaces[i] = kv.KeySpace; kind == "collection" {
						spaces[i] = kv.Collection("crowd").KeySpace
					}
					ok(spaces[i].GetMany(ctx, map[string]any{b.Name(): new(int)}))
				}
				const length = 10 * time.Second
				end := time.Now().Add(length)
				concurrently(clients, func(i int) {
					for time.Now().Before(end) {
						if err := spaces[i].Transact(ctx, func(tx *Tx) error { return increment(tx, b.Name()) }); err != nil {
							failures.Add(1)
						} else if time.Now().Before(end) {
							commits.Add(1)
						}
					}
				})
				b.ReportMetric(float64(commits.Load())/length.Seconds(), "commits/s")
				b.ReportMetric(float64(failures.Load()), "failures")
			})
		}
	}
}
