package upgrade

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/wal"
)

// A tailWriter drives a release's node, and records its state hashes.
type tailWriter struct {
	*session
	cluster  *harness.Cluster
	load     *traffic
	recorded tail
}

// TestWriteTail is the generator of tailFile.
//
// The last release with a lower feature level writes the checkpoint. The release itself then writes the tail: at that
// level, through the raise, and at its own level. A node checkpoints at least every 30 s but keeps the log, so the store
// is set aside before the tail and put back afterwards, as if no checkpoint had been due.
func TestWriteTail(t *testing.T) {
	needsWrite(t)
	forEachRelease(t, releases, func(t *testing.T, r release) {
		earlier := first
		for _, other := range releases {
			if other.level < r.level {
				earlier = other
			}
		}
		c := harness.New(t, options(2, harness.BinaryOfRelease(t, earlier.version), "--flush-allowed"))
		n := c.Nodes[0]
		w := &tailWriter{cluster: c, recorded: tail{Hashes: map[uint64]string{}}}
		n.StartWith("--peers", n.ID+"="+n.Peer)
		w.connect(t, 1)
		w.rounds(2)
		w.awaitCheckpoint()
		n.Kill()
		store, checkpoint := filepath.Join(n.Data, "engine"), t.TempDir()
		if err := os.CopyFS(checkpoint, os.DirFS(store)); err != nil {
			t.Fatal(err)
		}

		for _, n := range c.Nodes {
			n.Binary = harness.BinaryOfRelease(t, r.version)
		}
		n.StartWith()
		w.connect(t, 2)
		w.rounds(1)
		if earlier == first { // only at its level is this a kind of its own
			w.load.send("FLUSHALL")
		}
		w.load.meetChangedRules("before")
		w.rounds(1)
		w.call("POST /v1/cluster/finalize", "")
		w.load.send("CONFIG SET at-least-once-pops jobs:*; CONFIG SET notify-keyspace-events KA")
		w.rounds(3)
		w.rareCommands(r)
		w.load.meetChangedRules("after")
		w.rounds(2)
		w.unsubscribe()
		w.load.advance(2 * shortLife)
		w.load.advance(2 * shortLife) // for what the first has begun, such as the retry of an ended lease
		w.recorded.Final.Responses = map[string]any{}
		for _, request := range trafficReads(w.session) {
			w.recorded.Final.Responses[request] = w.observe(request)
		}
		n.Kill()

		if err := errors.Join(os.RemoveAll(store), os.CopyFS(store, os.DirFS(checkpoint))); err != nil {
			t.Fatal(err)
		}
		removeSpareSegments(t, n.Data)
		pack(t, r.file(tailFile), n.Data, w.recorded)
	})
}

// removeSpareSegments removes files of zeros, which would only slow down the tests.
func removeSpareSegments(t *testing.T, data string) {
	dir := filepath.Join(data, "wal")
	report, err := wal.Verify(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range report.Spare {
		if err := os.Remove(filepath.Join(dir, filepath.Base(file))); err != nil {
			t.Fatal(err)
		}
	}
}

// connect follows each start of the node.
func (w *tailWriter) connect(t *testing.T, seed uint64) {
	n := w.cluster.Nodes[0]
	n.WaitReady()
	w.session, w.load = connect(t, n), newTraffic(t, n, seed)
	w.load.after = func() {
		status, err := n.Status()
		if err != nil {
			t.Fatal(err)
		}
		w.recorded.Hashes[status.AppliedIndex] = decode[string](t, status.StateHash)
	}
}

// rounds runs the traffic, and lets some of its leases, delays and retentions end between rounds.
func (w *tailWriter) rounds(n int) {
	for range n {
		w.load.advance(shortLife * 3 / 4)
		w.load.run(200)
	}
}

func (w *tailWriter) awaitCheckpoint() {
	count := func() []byte {
		return regexp.MustCompile(`tercet_checkpoint_duration_seconds_count \d+`).Find(w.call("GET /metrics", ""))
	}
	before := count()
	w.publish("kept", "in the checkpoint")
	harness.Until(w.t, time.Minute, "a checkpoint", func() error {
		if bytes.Equal(count(), before) {
			return errors.New(string(before))
		}
		return nil
	})
}

// unsubscribe deletes the subscriptions. A node that starts would create their groups again, which the traffic has deleted.
func (w *tailWriter) unsubscribe() {
	for _, sub := range decode[wire.Subscriptions](w.t, w.call("GET /v1/subscriptions", "")).Subscriptions {
		w.load.send("DELETE /v1/subscriptions/" + sub.ID)
	}
}

// rareCommands provokes the commands that the traffic does not.
func (w *tailWriter) rareCommands(r release) {
	if r.level >= feature.Level4 {
		w.loseMessage() // first, while one zone is all that the cluster should have
		w.tick()
		w.moveTopic()
	}
	w.upload()
	w.changeMembers()
	if r.level >= feature.Level8 {
		w.changeLargeGroup()
	}
	if r.level >= feature.Level9 {
		(&dataset{Name: "rare"}).populateLevel9(w.session)
	}
	if r.level >= feature.Level10 {
		(&dataset{Name: "rare"}).populateLevel10(w.session)
		w.moveConnection()
	}
}

// moveConnection writes through a connector, before and after an outage that interrupts a blocking command.
func (w *tailWriter) moveConnection() {
	dir, address := w.t.TempDir(), harness.FreeAddr(w.t)
	connector := harness.StartProcess(w.t, filepath.Join(dir, "log"), dir, nil,
		w.node.Binary, "connect", "--nodes", "redis://"+w.node.Valkey, "--listen", address)
	defer connector.Kill()
	harness.Until(w.t, time.Minute, "the connector", func() error {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
		}
		return err
	})
	conn := resptest.Dial(w.t, address)
	run := func() {
		direct := w.load.resp
		w.load.resp = conn
		w.load.run(100)
		w.load.resp = direct
	}
	run()
	if err := conn.Send(resptest.Encode("BLPOP", "awaited", "0")); err != nil {
		w.t.Fatal(err)
	}
	w.node.Kill()
	w.node.StartWith()
	w.connect(w.t, 6)
	w.load.send("RPUSH awaited element")
	if reply, err := resptest.ReadRaw(conn.In); !strings.Contains(reply, "element") {
		w.t.Fatalf("the pop gives %q, %v", reply, err)
	}
	run()
}

// upload sends a message and values that exceed a log entry, and gives up another message halfway.
func (w *tailWriter) upload() {
	huge := strings.Repeat("8_bytes_", 520<<10)
	w.publish("uploaded", huge[:20<<10]) // stays in the WAL segment
	w.publish("uploaded", huge[:1200<<10])
	w.load.send("SET huge " + huge[:2500<<10] + "; DEL huge")
	w.load.send("MULTI; SET huge " + huge + "; EXEC; DEL huge")
	broken, sender := io.Pipe()
	go func() {
		sender.Write([]byte(huge[:2<<20]))
		sender.CloseWithError(errors.New("given up"))
	}()
	w.http.Do(w.t.Context(), "POST", "/api/v3/topic/aborted", nil, broken)
}

// changeMembers lets a second node enter the in-sync set, leave it, and leave the cluster. In between, the two set the
// date back to that of their clocks. An outage follows.
func (w *tailWriter) changeMembers() {
	n1, n2 := w.cluster.Nodes[0], w.cluster.Nodes[1]
	n2.StartWith("--join", n1.Peer)
	w.cli("cluster add n2")
	w.cluster.WaitInSync(w.cluster.Zones()...)
	w.load.run(25)
	n2.Stop()
	n1.Kill()
	for _, n := range w.cluster.Nodes {
		n.StartWith("--virtual-clock=false") // a virtual date is never lowered
	}
	w.cluster.WaitInSync(w.cluster.Zones()...)
	w.connect(w.t, 4)
	w.call("POST /v1/cluster/transfer", `{"id":"n1"}`)
	w.call("DELETE /v1/cluster/members/n2", "")
	n2.Kill()

	n1.Kill()
	n1.ClockOffset = 10 * time.Minute
	n1.StartWith()
	w.connect(w.t, 5)
}

// tick lets a schedule publish.
func (w *tailWriter) tick() {
	w.call("PUT /v1/schedules/minutely", `{"topic":"minutes","cron":"* * * * *","body":"tick"}`)
	w.load.advance(shortLife)
	if ds, a := w.http.Receive(w.t.Context(), harness.Receive{
		Topic: "minutes", Group: "g", Visibility: time.Hour, Wait: 20 * time.Second}); len(ds) == 0 {
		w.t.Fatalf("no tick: %v", a)
	}
	w.call("DELETE /v1/schedules/minutely", "")
}

// loseMessage damages a stored payload during an outage, and has the node remove its message.
func (w *tailWriter) loseMessage() {
	const body = "a payload that will be damaged"
	w.call("PUT /v1/topics/damaged/groups/g", "{}")
	w.publish("damaged", body)
	w.cli("cluster scrub") // makes a checkpoint
	w.node.Kill()
	packs, _ := filepath.Glob(filepath.Join(w.node.Data, "engine", "gen-*", "pack-*"))
	for _, file := range packs {
		data, err := os.ReadFile(file)
		if err == nil && bytes.Contains(data, []byte(body)) {
			err = os.WriteFile(file, bytes.ReplaceAll(data, []byte(body), bytes.ToUpper([]byte(body))), 0o600)
		}
		if err != nil {
			w.t.Fatal(err)
		}
	}
	w.node.StartWith()
	w.connect(w.t, 3)
	w.call("POST /v1/cluster/scrub", "")
	harness.Until(w.t, 10*time.Second, "the loss", func() error {
		if g := w.call("GET /v1/topics/damaged/groups/g", ""); !bytes.Contains(g, []byte(`"damaged":1`)) {
			return fmt.Errorf("%s", g)
		}
		return nil
	})
}

// moveTopic adds a cell, changes a topic that is spread over both, and removes the cell.
func (w *tailWriter) moveTopic() {
	other := harness.Start(w.t, options(1, w.node.Binary)).Nodes[0]
	w.cli("cell add " + other.URL())
	w.publish("moved", "before")
	w.cli("topic spread moved")
	w.load.topic, w.load.group = "moved", "g"
	for range 4 {
		for _, kind := range [][]string{publishes[:4], receives[:1], settlements[:3], configurations[2:3]} {
			w.load.send(w.load.expand(w.load.pick(kind)))
		}
	}
	w.cli("topic move moved 0")
	w.call("POST /v1/topics/moved/purge", "")
	w.publish("moved", "after")
	w.cli("cell drain 1 --wait")
	w.call("DELETE /v1/topics/moved", "")
	w.cli("cell remove 1")
	other.Kill()
}

// changeLargeGroup indexes and cleans up a group that has too many messages for one log entry to do that.
func (w *tailWriter) changeLargeGroup() {
	const batch, size = 100, limits.ScannedPerCommandMax/8 + 500
	for from := 0; from < size; from += batch {
		_, a := w.http.BatchWith(w.t.Context(), "keyed", make([][]byte, batch), func(i int) map[string]string {
			return map[string]string{"Tercet-Key": fmt.Sprint(from + i)}
		})
		w.ok("batch", a)
	}
	w.command("XGROUP CREATE keyed g 0")
	w.load.send(fmt.Sprint("XREADGROUP GROUP g alice COUNT ", size-batch, " STREAMS keyed >"))
	w.load.send(`PATCH /v1/topics/keyed/groups/g {"fair":true}`)
	w.load.send("POST /api/v3/topic/keyed/consumer/g Vqs-Max-Messages=10")
	w.load.send("XGROUP DELCONSUMER keyed g alice")
	w.load.send("DELETE /v1/topics/keyed")
}
