package raft

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/internal/tasks"
	"tercet.dev/tercet/wal"
	"tercet.dev/tercet/wal/disk"
)

// A message published through any node is delivered and acknowledged through any other.
func TestPublishReceiveAcknowledgeThroughEachNode(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.leader()
	c.inSync(3)
	for i, from := range founders {
		for j, to := range founders {
			topic, group := fmt.Sprintf("t%d%d", i, j), "g"
			body := "through " + from
			r := must(t, c.node(from), Proposal{Command: publishCommand(topic, body)})
			if r.Zones < 2 || r.Index == 0 || r.Term == 0 {
				t.Fatalf("publish through %s: %+v", from, r)
			}
			got := must(t, c.node(to), Proposal{Command: receiveCommand(topic, group, 1)})
			if len(got.Deliveries) != 1 || string(got.Deliveries[0].Body) != body || got.Deliveries[0].ID != r.Published.ID(0) {
				t.Fatalf("receive through %s: %+v", to, got)
			}
			again := must(t, c.node(from), Proposal{Command: receiveCommand(topic, group, 1)})
			if len(again.Deliveries) != 0 {
				t.Fatalf("leased message given again: %+v", again)
			}
			acked := must(t, c.node(from), Proposal{Command: ackCommand(topic, group, got.Deliveries...)})
			if len(acked.Codes) != 1 || acked.Codes[0] != 0 {
				t.Fatalf("acknowledge: %+v", acked)
			}
			a, err := c.node(to).Query(testContext(t), proto.Query{Kind: proto.QueryGroup, Topic: topic, Group: group})
			if err != nil || len(a.Groups) != 1 || a.Groups[0].Acknowledged != 1 {
				t.Fatalf("query through %s: %+v, %v", to, a, err)
			}
		}
		c.allZones(c.node(from), 3)
	}
	c.agree()
}

// All nodes stop without notice and start again: members, state (by its hash) and messages are what they were, without
// a snapshot and with --peers no longer needed.
func TestRestartOfAllNodes(t *testing.T) {
	testenv.Integration(t)
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	const messages = 300
	want := make(map[string]bool)
	for i := range messages {
		body := fmt.Sprint("m", i)
		must(t, c.node(founders[i%3]), Proposal{Command: publishCommand("orders", body)})
		want[body] = true
	}
	half := must(t, c.node("n1"), Proposal{Command: receiveCommand("orders", "g", 10)})
	must(t, c.node("n2"), Proposal{Command: ackCommand("orders", "g", half.Deliveries...)})
	// Many small entries: more than hraft's own replay could queue (decision 1).
	entries := 3000
	if campaign() {
		entries = 100_000
	}
	lead := c.node(c.leader())
	tick := (&proto.Tick{}).AppendTo(nil)
	for i := 0; i < entries; i++ {
		var eb proto.EntryBuilder
		eb.Reset(lead.replica.Engine.Level(), lead.replica.Clock.Now(), len(tick)+proto.EntryOverhead)
		eb.Add(0, 0, 0, tick)
		applied := lead.replica.Raft.ApplyLog(hraft.Log{Data: eb.Bytes()}, 0)
		if i%8 == 7 {
			err := applied.Error()
			if errors.Is(err, hraft.ErrLeadershipLost) || errors.Is(err, hraft.ErrNotLeader) {
				lead = c.node(c.leader()) // these eight again, through the next leader
				i -= 8
			} else if err != nil {
				t.Fatal(err)
			}
		}
	}
	must(t, lead, Proposal{Command: tick})
	for _, d := range half.Deliveries {
		delete(want, string(d.Body))
	}
	c.agree()
	before := c.node("n1").Status()
	c.stop("n2")
	c.inSync(2)
	c.agree()
	c.stop("n3")
	// From here on nothing is committed. How far the log is goes to the disk with the next write, whatever that is.
	n1 := c.node("n1")
	if err := n1.replica.Log.Set([]byte("written"), []byte("last")); err != nil {
		t.Fatal(err)
	}
	index, hash, err := n1.replica.Engine.FullHash()
	if err != nil {
		t.Fatal(err)
	}
	c.stop("n1")
	c.tweak = func(cfg *Config) { cfg.Peers = nil }
	c.start("n1")
	if i, h, err := c.node("n1").replica.Engine.FullHash(); err != nil || i != index || h != hash {
		t.Fatalf("the state was %x at entry %d and is %x at entry %d: %v", hash, index, h, i, err)
	}
	c.start("n2", "n3")
	c.leader()
	c.inSync(3)
	after := c.node("n1").Status()
	if after.ClusterID != before.ClusterID || after.Incarnation != before.Incarnation || len(after.Nodes) != 3 {
		t.Fatalf("before %+v\nafter  %+v", before, after)
	}
	for len(want) > 0 {
		r := must(t, c.node("n3"), Proposal{Command: receiveCommand("orders", "g", 10)})
		if len(r.Deliveries) == 0 {
			t.Fatalf("%d messages are gone: %v", len(want), want)
		}
		for _, d := range r.Deliveries {
			if !want[string(d.Body)] {
				t.Fatalf("unexpected message %q", d.Body)
			}
			delete(want, string(d.Body))
		}
	}
	c.agree()
}

// What the log keeps for nodes that lag includes what earlier lives of the node wrote: short lives do not add up.
//
//tier:unraced
func TestLogIsCutAcrossRestarts(t *testing.T) {
	const keep = 1 << 20
	c := newCluster(t, func(cfg *Config) {
		cfg.Peers = nil
		cfg.WALSegmentSize = 1 << 20
		cfg.test.checkpointLogBytes = keep / 8
		cfg.test.keepLogBytes, cfg.test.shortLog = keep, true
	})
	body := strings.Repeat("x", keep/16)
	for life := 1; ; life++ {
		c.start("n1")
		c.leader()
		for range 8 { // half of what is kept
			must(t, c.node("n1"), Proposal{Command: publishCommand("t", body)})
		}
		if life == 6 {
			break
		}
		c.stop("n1")
	}
	c.eventually("a log of about what is kept", func() bool {
		var held int64
		for _, size := range c.node("n1").replica.Log.Shard.Sizes() {
			held += size
		}
		return held < 2*keep
	})
}

// Whoever copies the directory of a stopped node without its links still has the node: what was one file of log and store is two then, and
// what becomes of the one does nothing to the other.
func TestCopyWithoutLinks(t *testing.T) {
	c := newCluster(t, func(cfg *Config) {
		cfg.Peers = nil
		cfg.WALSegmentSize = 512 << 10
		cfg.test.checkpointLogBytes, cfg.test.keepLogBytes, cfg.test.shortLog = 512<<10, 1<<20, true
	})
	sums := make(map[proto.MessageID]uint32)
	var linked int
	for life := range 2 {
		c.start("n1")
		c.leader()
		for i := range 30 {
			body := strings.Repeat(fmt.Sprintf("%d-%d ", life, i), 10_000)
			r := must(t, c.node("n1"), Proposal{Command: publishCommand("t", body)})
			sums[r.Published.ID(0)] = crc32.Checksum([]byte(body), crc32.MakeTable(crc32.Castagnoli))
		}
		for id, sum := range sums {
			a, err := c.node("n1").replica.Engine.Query(proto.Query{Kind: proto.QueryVerify, Topic: "t", ID: id})
			if err != nil || a.Timeline.CRC != sum {
				t.Fatalf("message %+v in life %d: %v", id, life, err)
			}
		}
		c.stop("n1")
		from, to := c.dirs["n1"], filepath.Join(t.TempDir(), "copy")
		if err := filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				n, lerr := disk.OS().Links(path)
				err = lerr
				if n > 1 {
					linked++
				}
			}
			return err
		}); err != nil {
			t.Fatal(err)
		}
		if err := os.CopyFS(to, os.DirFS(from)); err != nil {
			t.Fatal(err)
		}
		c.dirs["n1"] = to
	}
	if linked == 0 {
		t.Error("log and store shared nothing")
	}
}

// A single node is a cluster.
func TestSingleNode(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	r := must(t, c.node("n1"), Proposal{Command: publishCommand("a", "x")})
	if r.Zones != 1 {
		t.Fatalf("zones %d", r.Zones)
	}
	c.stop("n1")
	c.start("n1")
	c.leader()
	got := must(t, c.node("n1"), Proposal{Command: receiveCommand("a", "g", 1)})
	if len(got.Deliveries) != 1 || string(got.Deliveries[0].Body) != "x" {
		t.Fatalf("after a restart: %+v", got)
	}
}

// lineCounter counts log lines with a text in them.
type lineCounter struct {
	mu    sync.Mutex
	text  string
	lines []string
}

// take returns the lines so far and forgets them.
func (l *lineCounter) take() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines := l.lines
	l.lines = nil
	return lines
}

func (l *lineCounter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if strings.Contains(string(p), l.text) {
		l.lines = append(l.lines, string(p))
	}
	return len(p), nil
}

// silence matches the warnings of a node that has waited too long for another one or for its disk.
var silence = regexp.MustCompile(`(?i)time-?out|timed out|too long|failed to contact|we have a leader|waiting for|disk|unreachable or lagging|our last (term|index) is greater|previous log|sending older logs|clearing log suffix|new leader elected|duplicate requestVote`)

// Founding a cluster is nothing to warn of, in whatever order its nodes come to know each other.
func TestFoundingLogsNoWarnings(t *testing.T) {
	warnings := &lineCounter{text: "[WARN]"}
	c := newCluster(t, func(cfg *Config) {
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: warnings, Level: hclog.Info})
	})
	// On a busy machine nodes rightly warn of each other's silence, yet not in each founding.
	for try := 1; ; try++ {
		c.start(founders...)
		c.inSync(3)
		c.leader()
		lines := warnings.take()
		if len(lines) == 0 {
			return
		}
		for _, line := range lines {
			if try == 8 || !silence.MatchString(line) {
				t.Error(line)
			}
		}
		if t.Failed() {
			return
		}
		for _, name := range founders {
			c.stop(name)
			c.dirs[name] = filepath.Join(t.TempDir(), name)
		}
		warnings.take()
	}
}

// A message that went between its delivery and the reading of its contents is left out, and keeps no other back.
func TestDeliveredAndGone(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	n := c.node("n1")
	var ds []proto.Delivery
	for _, topic := range []string{"gone", "kept"} {
		must(t, n, Proposal{Command: publishCommand(topic, "x")})
		ds = append(ds, must(t, n, Proposal{Command: receiveCommand(topic, "g", 1), Bare: true}).Deliveries...)
	}
	must(t, n, Proposal{Command: (&proto.TopicDelete{Topic: "gone"}).AppendTo(nil)})
	if _, err := n.replica.Engine.Checkpoint(); err != nil || len(ds) != 2 {
		t.Fatalf("%+v, %v", ds, err)
	}
	r := proto.Result{Deliveries: slices.Clone(ds)}
	if err := proposal.Load(n.replica.Engine, proto.CmdReceive, &r); err != nil || r.Code != errs.OK || len(r.Deliveries) != 1 || string(r.Deliveries[0].Body) != "x" {
		t.Errorf("%+v, %v", r, err)
	}
	r = proto.Result{Deliveries: slices.Clone(ds[:1])}
	if err := proposal.Load(n.replica.Engine, proto.CmdReceiveID, &r); err != nil || r.Code != errs.MessageNotFound || len(r.Deliveries) != 0 {
		t.Errorf("by its ID: %+v, %v", r, err)
	}
}

// What ends because the node closes is no reason to stop it, nor to say so.
func TestClosingIsNoFailure(t *testing.T) {
	n := &Node{log: hclog.NewNullLogger()}
	n.tasks = tasks.New()
	n.tasks.Stop()
	for _, err := range []error{wal.ErrClosed, wal.ErrCanceled} {
		n.fatal(err)
		if n.Err() != nil {
			t.Fatal(n.Err())
		}
	}
}

// When raft's own goroutine has ended, as when it cannot read an entry (logs.GetLog), it takes nothing that it is handed any more.
// The node closes all the same.
func TestCloseWhenRaftHasEnded(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	n := c.node("n1")
	ended := make(chan struct{})
	n.replica.Raft.RegisterObserver(hraft.NewObserver(nil, false, func(o *hraft.Observation) bool {
		if _, ok := o.Data.(hraft.PeerObservation); ok { // that goroutine tells it
			close(ended)
			runtime.Goexit()
		}
		return false
	}))
	n.replica.Raft.AddNonvoter("n2.x", hraft.ServerAddress(freeAddr(t)), 0, 0)
	<-ended
	n.tasks.Go(func() { n.replica.Raft.ApplyLog(hraft.Log{Data: []byte("x")}, 0) })
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		c.stop("n1")
	}()
	select {
	case <-closed:
	case <-time.After(testTimeout):
		t.Fatal("it waits for raft")
	}
}
