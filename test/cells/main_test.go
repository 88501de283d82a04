//go:build integration

// Package cells checks, with real processes, that an installation keeps its guarantees while a cell is
// down, cut off, full, restored or replaced.
package cells

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// installation is a set of cells whose peer connections can be cut.
type installation struct {
	*harness.Network
	t     testing.TB
	cells []*harness.Cluster
	// binary is the program of new clusters, or "" for the one under test.
	binary string
	// token is sent with every request.
	token string
	// full has the nodes that start with a disk reserve above their disk.
	full map[string]bool
}

// start returns an installation whose cells have these numbers of nodes. The balancer is off.
func start(t testing.TB, sizes ...int) *installation { return startWith(t, "", sizes...) }

// upgrade kills the only node of every cell, and starts those of some cells with the binary under test.
func (in *installation) upgrade(cells ...int) {
	in.t.Helper()
	in.binary = harness.Binary(in.t)
	for cell := range in.cells {
		in.Kill(in.at(cell).Node)
	}
	for _, cell := range cells {
		in.at(cell).Binary = in.binary
		in.Start(in.at(cell).Node)
	}
}

func startWith(t testing.TB, binary string, sizes ...int) *installation {
	if t, ok := t.(*testing.T); ok {
		t.Parallel()
	}
	in := &installation{Network: harness.NewNetwork(t), t: t, binary: binary, full: map[string]bool{}}
	for cell, size := range sizes {
		in.cells = append(in.cells, in.newCluster(cell, size))
		for _, n := range in.cells[cell].Nodes {
			in.Start(n)
		}
	}
	for cell, c := range in.cells {
		c.WaitInSync(c.Zones()...)
		if cell > 0 {
			in.at(0).cli("", "cell add "+c.Nodes[0].URL())
		}
	}
	if len(sizes) > 1 {
		in.at(0).ok("PATCH /v1/cells", `{"enabled":false}`)
		in.awaitAll()
	}
	return in
}

func (in *installation) newCluster(cell, size int) *harness.Cluster {
	return in.NewCluster(fmt.Sprint("c", cell), harness.Options{Nodes: size, Binary: in.binary,
		Args: []string{"--virtual-clock", "--wal-segment-size", "8MiB", "--push-allow", "127.0.0.0/8"},
		NodeArgs: func(id string) []string {
			if in.full[id] {
				return []string{"--disk-reserve", "1000000GiB"}
			}
			return nil
		}})
}

func (in *installation) until(what string, check func() error) {
	in.t.Helper()
	harness.Until(in.t, 10*time.Second, what, check)
}

func (in *installation) awaitAll() {
	in.t.Helper()
	for cell := range in.cells {
		in.at(cell).awaitUp(len(in.cells))
	}
}

// restart kills a cell's only node and starts it again.
func (in *installation) restart(cell int) {
	in.t.Helper()
	in.Kill(in.at(cell).Node)
	in.Start(in.at(cell).Node)
	in.awaitAll()
}

// cut partitions one cell from some others.
func (in *installation) cut(cell int, others ...int) {
	crosses := func(a, b *harness.Node) bool {
		return slices.Contains(in.cells[cell].Nodes, a) &&
			slices.ContainsFunc(others, func(other int) bool { return slices.Contains(in.cells[other].Nodes, b) })
	}
	in.Partition(func(a, b *harness.Node) bool { return crosses(a, b) || crosses(b, a) })
}

// save backs up all cells, and returns the directory.
func (in *installation) save() string {
	in.t.Helper()
	dir, command := in.t.TempDir(), "backup create "
	if in.at(0).Binary == harness.Binary(in.t) { // no release has the flag
		command += "--allow-plaintext "
	}
	in.at(0).cli("", command+dir)
	return dir
}

// restore stops a cell, and starts a detached cluster from its backup, at other addresses.
func (in *installation) restore(cell int, dir string) node {
	in.t.Helper()
	in.Kill(in.at(cell).Node)
	in.cells[cell] = in.newCluster(cell, 1)
	n := in.at(cell)
	n.cli("", fmt.Sprintf("backup restore --live %s --cell %d --data %s --node-id %s", dir, cell, n.Data, n.ID))
	in.Start(n.Node)
	in.until("a leader", func() error { return differs(parse[wire.Cluster](n.do("GET /v1/cluster", "")).Leader, n.ID) })
	return n
}

// backUp backs up a cell. The result replaces the cell by a cluster with that data, at other addresses,
// and returns the original, which is stopped.
func (in *installation) backUp(cell int) (restore func() node) {
	in.t.Helper()
	dir, known := in.save(), slices.Clone(in.cells)
	return func() node {
		in.t.Helper()
		old := in.at(cell)
		n := in.restore(cell, dir)
		in.at(0).cli("", "cell add "+n.URL())
		for other := 1; cell == 0 && other < len(known); other++ {
			if in.cells[other] != known[other] { // neither has the other's addresses
				n.cli("", "cell add "+in.at(other).URL())
			}
		}
		in.awaitAll()
		return old
	}
}

// node is the client's side of one node.
type node struct {
	*harness.Node
	in *installation
}

// at returns the first node of a cell.
func (in *installation) at(cell int) node { return node{in.cells[cell].Nodes[0], in} }

type response struct {
	status int
	header http.Header
	body   string
}

// do sends "METHOD /path" once. header has names and values in turn.
func (n node) do(request, body string, header ...string) response {
	method, path, _ := strings.Cut(request, " ")
	q, _ := http.NewRequestWithContext(n.in.t.Context(), method, n.URL()+path, strings.NewReader(body))
	q.Header.Set("Content-Type", wire.MediaJSON)
	q.Close = true
	if n.in.token != "" {
		q.Header.Set("Authorization", "Bearer "+n.in.token)
	}
	for pair := range slices.Chunk(header, 2) {
		q.Header.Set(pair[0], pair[1])
	}
	res, err := http.DefaultClient.Do(q)
	if err != nil {
		return response{body: err.Error()}
	}
	defer res.Body.Close()
	raw, _ := io.ReadAll(res.Body)
	return response{res.StatusCode, res.Header, string(raw)}
}

func (n node) ok(request, body string, header ...string) response {
	n.in.t.Helper()
	r := n.do(request, body, header...)
	if r.status/100 != 2 {
		n.in.t.Fatalf("%s at %s: %d %s", request, n.ID, r.status, r.body)
	}
	return r
}

func (n node) refuses(code, request, body string, header ...string) {
	n.in.t.Helper()
	if r := n.do(request, body, header...); parse[wire.Error](r).Code != code {
		n.in.t.Fatalf("%s at %s: %d %s, want %s", request, n.ID, r.status, r.body, code)
	}
}

func parse[T any](r response) (document T) {
	_ = json.Unmarshal([]byte(r.body), &document)
	return document
}

func (n node) run(input, line string) (string, error) {
	cmd := exec.CommandContext(n.in.t.Context(), n.Binary, strings.Fields(line)...)
	cmd.Env = append(harness.Environment(), "TERCET_SERVER="+n.URL(), "TERCET_TOKEN="+n.in.token)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (n node) cli(input, line string) string {
	n.in.t.Helper()
	out, err := n.run(input, line)
	if err != nil {
		n.in.t.Fatalf("tercet %s: %v\n%s", line, err, out)
	}
	return out
}

func (n node) awaitUp(count int) {
	n.in.t.Helper()
	n.in.until(fmt.Sprint(n.ID, " to see ", count, " cells"), func() error {
		r := n.do("GET /v1/cells", "")
		if up := slices.DeleteFunc(parse[wire.Cells](r).Cells, func(c wire.Cell) bool { return !c.Up }); len(up) != count {
			return errors.New(r.body)
		}
		return n.Ready()
	})
}

// awaitDrained waits until only the open cells hold the topic.
func (n node) awaitDrained(topic string) {
	n.in.t.Helper()
	n.in.until("the empty cells to leave the route", func() error {
		return differs(len(parse[wire.TopicRoute](n.ok("GET /v1/topics/"+topic+"/route", "")).Draining), 0)
	})
}

func (n node) logged(text string) bool {
	log, _ := os.ReadFile(n.Log)
	return strings.Contains(string(log), text)
}

// receive asks for one message of a group.
func (n node) receive(topic, group string) response {
	return n.do("POST /api/v3/topic/"+topic+"/consumer/"+group, "", "Accept", "multipart/mixed")
}

func (n node) move(topic string, cell int) {
	n.in.t.Helper()
	n.ok("POST /v1/topics/"+topic+"/move", fmt.Sprintf(`{"cell":%d}`, cell))
}

func (n node) publish(topic, body string, header ...string) {
	n.in.t.Helper()
	n.ok("POST /api/v3/topic/"+topic, body, header...)
}

func (n node) group(topic, group string) wire.Group {
	n.in.t.Helper()
	return parse[wire.Group](n.ok("GET /v1/topics/"+topic+"/groups/"+group+"?rates=false", ""))
}

// consume receives and acknowledges until the group is empty, and returns the sorted bodies.
func (n node) consume(topic, group string) string {
	t, c := n.in.t, n.NewClient()
	t.Helper()
	defer c.Close()
	var bodies []string
	for {
		ds, answer := c.Receive(t.Context(), harness.Receive{Topic: topic, Group: group, Max: 10, Visibility: time.Minute})
		if answer.Status/100 != 2 {
			t.Fatalf("receive at %s: %+v", n.ID, answer)
		} else if len(ds) == 0 {
			return strings.Join(slices.Sorted(slices.Values(bodies)), " ")
		}
		for _, d := range ds {
			if answer := c.Ack(t.Context(), topic, group, d.Receipt); answer.Status/100 != 2 {
				t.Fatalf("acknowledge at %s: %+v", n.ID, answer)
			}
			bodies = append(bodies, string(d.Body))
		}
	}
}

func differs[T comparable](got, want T) error {
	if got != want {
		return fmt.Errorf("got %v, want %v", got, want)
	}
	return nil
}

func equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if err := differs(got, want); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

func contains(t testing.TB, text, part string) {
	t.Helper()
	if !strings.Contains(text, part) {
		t.Fatalf("%q is missing from:\n%s", part, text)
	}
}

func (n node) advance(hours int) {
	n.in.t.Helper()
	n.ok("POST /v1/clock/advance", fmt.Sprintf(`{"seconds":%d,"waitSeconds":0}`, hours*3600))
}
