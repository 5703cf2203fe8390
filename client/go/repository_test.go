package kvnode

// The package's agreement with the rest of the repository.

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
)

func readText(path string) string { return string(must(os.ReadFile(path))) }

// It compares descriptors, which do not depend on the versions of the generators.
func TestTheGeneratedCodeIsCurrent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "descriptors")
	args := []string{"-I", "../../proto", "--descriptor_set_out", path}
	generated := map[string]proto.Message{}
	protoregistry.GlobalFiles.RangeFilesByPackage("kvnode.v1", func(file protoreflect.FileDescriptor) bool {
		args, generated[file.Path()] = append(args, file.Path()), protodesc.ToFileDescriptorProto(file)
		return true
	})
	if output, err := exec.Command("protoc", args...).CombinedOutput(); err != nil {
		t.Fatal(err, string(output))
	}
	current := &descriptorpb.FileDescriptorSet{}
	ok(proto.Unmarshal(must(os.ReadFile(path)), current))
	for _, file := range current.File {
		if !proto.Equal(file, generated[file.GetName()]) {
			t.Errorf("%s has changed; run client/go/generate", file.GetName())
		}
	}
}

func TestItsErrorCodesExist(t *testing.T) {
	reference := readText("../../docs/reference/errors.md")
	for _, code := range regexp.MustCompile(`KV-[A-Z]+-\d+`).FindAllString(readText("errors.go"), -1) {
		if !strings.Contains(reference, code) {
			t.Errorf("%s is not in the reference", code)
		}
	}
}

func TestTheGuideNamesTheGoVersionOfTheModule(t *testing.T) {
	version := regexp.MustCompile(`(?m)^go (\S+)`).FindStringSubmatch(readText("go.mod"))[1]
	if claim := "needs Go " + version + " or newer"; !strings.Contains(readText("../../docs/guide/clients.md"), claim) {
		t.Errorf("the guide does not say that the package %s", claim)
	}
}

// The configuration for generated stubs must agree with this client about what is safe to repeat.
func TestTheServiceConfigurationRetriesNoWrite(t *testing.T) {
	var config struct {
		MethodConfig []struct {
			Name        []struct{ Service, Method string }
			RetryPolicy any
		}
	}
	ok(json.Unmarshal([]byte(readText("../../proto/grpc-service-config.json")), &config))
	// A node runs a repeated commit only if it has an ID.
	const exception = "Transactions/Execute"
	retried := 0
	for _, entry := range config.MethodConfig {
		for _, name := range entry.Name {
			must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.Trim(name.Service+"."+name.Method, "."))))
			method := strings.TrimPrefix(name.Service, "kvnode.v1.") + "/" + name.Method
			if entry.RetryPolicy == nil {
				continue
			}
			// A repeated Grant makes a second lease or is refused, and so is a repeated Revoke.
			if method == "Collections/Grant" || method == "Collections/Revoke" {
				t.Errorf("%s is retried", method)
			}
			if retried++; methods["/kvnode.v1."+method].effect == write && method != exception {
				t.Errorf("%s is retried", method)
			}
		}
	}
	equal(t, retried > 0, true)
}

func TestTheGuidesProgramKeepsItsTotalOnASecuredRingThroughKills(t *testing.T) {
	t.Parallel()
	program := regexp.MustCompile("(?s)```go\n(.*?)```").FindStringSubmatch(readText("../../docs/guide/clients.md"))[1]
	if lines := strings.Count(program, "\n"); lines > 35 {
		t.Fatalf("it has %d lines", lines)
	}
	r := securedRing(t, 3)
	program = regexp.MustCompile(`Endpoints: ".*?"`).ReplaceAllString(program, fmt.Sprintf("Endpoints: %q", r.endpoints()))
	ok(os.WriteFile(r.path("main.go"), []byte(program), 0o600))
	if output, err := exec.Command("go", "build", "-race", "-o", r.path("main"), r.path("main.go")).CombinedOutput(); err != nil {
		t.Fatal(err, string(output))
	}

	// Each node is killed in turn, while two copies of the program run again and again.
	var succeeded, unknown int64
	for victim := range r.nodes {
		const copies, runs = 2, 4
		outputs := make(chan string)
		go concurrently(copies, func(int) {
			for i := 0; i < runs; i++ {
				command := exec.Command(r.path("main"))
				command.Dir, command.Env = r.folder, []string{"GORACE=atexit_sleep_ms=0"}
				output, _ := command.CombinedOutput()
				outputs <- string(output)
			}
		})
		for i := 0; i < copies*runs; i++ {
			switch output := <-outputs; {
			case strings.HasSuffix(output, " <nil>\n"):
				succeeded++
			case strings.Contains(output, "may have been applied") || strings.Contains(output, codeTimedOut):
				unknown++
			default:
				t.Errorf("the program has failed: %s", output)
			}
			if i == 0 {
				r.kill(victim)
			}
		}
		r.start(victim)
		r.awaitComplete(t)
	}
	kv := connect(t, Config{Endpoints: r.endpoints(), TokenFile: r.path("app.credential")})
	savings, cash := valueOf(kv.KeySpace, "bank/savings").(int64), valueOf(kv.KeySpace, "bank/cash").(int64)
	if savings+cash != 0 || cash < 10*succeeded || cash > 10*(succeeded+unknown) || unknown > 6 {
		t.Fatalf("%d and %d after %d transfers, and %d with an unknown outcome", savings, cash, succeeded, unknown)
	}
}
