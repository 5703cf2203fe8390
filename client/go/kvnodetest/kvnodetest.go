// Package kvnodetest starts a throw-away node for an application's tests.
//
// It runs "kvnode dev" with the program that the variable KVNODE_PROGRAM names, or else with kvnode from the PATH.
package kvnodetest

import (
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"kvnode"
)

const startTimeout = 30 * time.Second

// Client starts an empty node, and returns a client of it. Both end with the test.
func Client(t testing.TB) *kvnode.Client {
	t.Helper()
	kv, err := kvnode.New(kvnode.Config{Endpoints: Endpoint(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kv.Close)
	return kv
}

// Endpoint starts an empty node, and returns its HOST:PORT. The node ends with the test, or with the process.
func Endpoint(t testing.TB) string {
	t.Helper()
	program := os.Getenv("KVNODE_PROGRAM")
	if program == "" {
		program = "kvnode"
	}
	node, problems := exec.Command(program, "dev"), &strings.Builder{}
	node.Stderr = problems
	output, err := node.StdoutPipe()
	if err == nil {
		err = node.Start()
	}
	if err != nil {
		t.Fatalf("cannot run %s: %v; set KVNODE_PROGRAM to its path", program, err)
	}
	// Both calls fail only if the node has already ended.
	kill := func() { _ = node.Process.Kill() }
	stop := func() {
		kill()
		_ = node.Wait()
	}
	defer time.AfterFunc(startTimeout, kill).Stop()
	var ready struct{ Endpoint string }
	if err := json.NewDecoder(output).Decode(&ready); err != nil || ready.Endpoint == "" {
		stop()
		t.Fatalf("'%s dev' did not print its endpoint; check that it is kvnode\n%s", program, problems)
	}
	t.Cleanup(stop)
	return ready.Endpoint
}
