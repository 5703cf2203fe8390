package kvnodetest

import (
	"context"
	"net"
	"os"
	"testing"

	"kvnode"
)

func TestEachTestGetsAnEmptyNodeThatEndsWithIt(t *testing.T) {
	t.Setenv("KVNODE_PROGRAM", os.Getenv("WIRE_TEST_BINARY"))
	for i := 0; i < 2; i++ {
		if _, err := Client(t).Put(context.Background(), "key", 1, kvnode.IfAbsent()); err != nil {
			t.Fatal(err)
		}
	}
	var endpoint string
	t.Run("inner", func(t *testing.T) { endpoint = Endpoint(t) })
	if _, err := net.Dial("tcp", endpoint); err == nil {
		t.Fatal("the node still listens at", endpoint)
	}
}
