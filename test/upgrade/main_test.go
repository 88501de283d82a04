// Package upgrade checks the two compatibility promises against the releases: their stored data opens in full, and
// none of their commands, flags, routes, fields or metrics disappears.
//
// The files in testdata were written by the released binaries, through the tests named TestWrite…. To write those of
// one release again:
//
//	go test -tags integration ./test/upgrade -run 'TestWrite(Tail|BackupUnderLoad)/^0.12.0$' -write
//
// TestWriteTestdata writes the other files of the latest release, TestWriteCells the cells of 0.3.0, and
// TestWriteKilledCluster the cluster of 0.2.0.
package upgrade

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// adminToken is the first token of every cluster in this package.
const adminToken = "upgrade-test-admin-token-0123456789"

// options returns the options of a cluster of the given size and binary.
func options(nodes int, binary string, args ...string) harness.Options {
	return harness.Options{Nodes: nodes, Binary: binary, Token: adminToken, Args: append([]string{
		"--virtual-clock", "--wal-segment-size", "8MiB", "--push-allow", "127.0.0.0/8",
	}, args...)}
}

// A session is a connection to one node over both protocols. Its methods fail the test on any error.
type session struct {
	t    *testing.T
	node *harness.Node
	http *harness.Client
	resp valkey.Client
}

func connect(t *testing.T, n *harness.Node) *session {
	t.Helper()
	resp, err := dialValkey(n, "", "")
	if err != nil {
		t.Fatal(err)
	}
	s := &session{t: t, node: n, http: n.NewClient(), resp: resp}
	t.Cleanup(s.close)
	return s
}

func dialValkey(n *harness.Node, user, password string) (valkey.Client, error) {
	return valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{n.Valkey}, Username: user, Password: password,
		ForceSingleClient: true, DisableCache: true, DisableRetry: true, PipelineMultiplex: -1,
	})
}

func (s *session) close() {
	s.http.Close()
	s.resp.Close()
}

// ok fails the test unless the request succeeded.
func (s *session) ok(what string, a harness.Answer) {
	s.t.Helper()
	if a.Outcome != harness.OK {
		s.t.Fatalf("%s: %v", what, a)
	}
}

// call sends a request such as "PUT /v1/topics/a" with a JSON body, and returns the response body.
func (s *session) call(request, body string) []byte {
	s.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	a := s.http.Do(s.t.Context(), method, path, map[string]string{"Content-Type": "application/json"}, strings.NewReader(body))
	s.ok(request, a)
	return a.Body
}

// command runs a Valkey command whose arguments are separated by spaces.
func (s *session) command(line string) any {
	s.t.Helper()
	reply, err := s.resp.Do(s.t.Context(), s.resp.B().Arbitrary(strings.Fields(line)...).Build()).ToAny()
	if err != nil {
		s.t.Fatalf("%.100s: %v", line, err)
	}
	return reply
}

// publish sends a message with headers given as name, value pairs, and returns its ID.
func (s *session) publish(topic, body string, header ...string) string {
	s.t.Helper()
	h := map[string]string{}
	for i := 0; i < len(header); i += 2 {
		h[header[i]] = header[i+1]
	}
	p := s.http.Publish(s.t.Context(), topic, []byte(body), h)
	s.ok("publish to "+topic, p.Answer)
	return p.ID
}

// run runs a command of the binary and returns its standard output.
func run(t *testing.T, binary string, env []string, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), binary, args...)
	cmd.Env, cmd.Stderr = append(harness.Environment(), env...), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("tercet %s: %v\n%s", strings.Join(args, " "), err, &stderr)
	}
	return out
}

// cli runs a client command of the node's binary against the node.
func (s *session) cli(line string) []byte {
	s.t.Helper()
	return run(s.t, s.node.Binary, []string{"TERCET_SERVER=" + s.node.URL(), "TERCET_TOKEN=" + adminToken}, strings.Fields(line)...)
}

func decode[T any](t *testing.T, data []byte) T {
	t.Helper()
	var v T
	if err := json.Unmarshal(data, &v); err != nil {
		t.Fatalf("%v in %.300s", err, data)
	}
	return v
}

func encode(t *testing.T, v any) []byte {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return data
}
