package kvnode

// Where the client's connections lead.

import (
	"fmt"
	"testing"
)

func TestProxyVariablesAreIgnored(t *testing.T) {
	// Go exempts loopback addresses from the proxy that TestMain sets. This address is not exempt, and leads to 127.0.0.1.
	endpoint := fmt.Sprint("0.0.0.0:", newTunnel(t, sharedRing(t), "127.0.0.1:0", 0).Port)
	must(connect(t, Config{Endpoints: endpoint, DisableRouting: true}).Put(ctx, t.Name(), 1))
}
