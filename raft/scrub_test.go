package raft

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/repairlog"
)

// scrubbed is a cluster with messages in every kind of pack. Each body starts with its label, and so does each part of a large one.
type scrubbed struct {
	*cluster
	bodies []string
	groups int
}

func label(i int) string { return fmt.Sprintf("<message %03d>", i) }

func newScrubbed(t *testing.T, repair bool) *scrubbed {
	c := &scrubbed{cluster: newCluster(t, func(cfg *Config) { cfg.Repair = repair })}
	c.start(founders...)
	c.inSync(3)
	n := c.node(c.leader())
	for i := range 24 {
		size := 700
		if i%4 == 3 {
			size = 20 << 10 // stays in its WAL segment
		}
		c.bodies = append(c.bodies, label(i)+strings.Repeat("x", size))
		must(t, n, Proposal{Command: publishCommand("t", c.bodies[i]), Require: InSyncZones})
	}
	large := label(24) + strings.Repeat("y", limits.PartBytes-len(label(24))) + label(25)
	publishLarge(t, n, large, 0)
	c.bodies = append(c.bodies, large)
	c.agree()
	c.checkpoint()
	return c
}

// publishLarge uploads a message of two parts.
func publishLarge(t *testing.T, n *Node, large string, delay time.Duration) proto.MessageID {
	upload := must(t, n, Proposal{Command: (&proto.UploadOpen{Topic: "t"}).AppendTo(nil)}).Upload
	for i, part := range slices.Collect(slices.Chunk([]byte(large), limits.PartBytes)) {
		must(t, n, Proposal{Command: (&proto.UploadPart{Upload: upload, Number: uint32(i), Data: part}).AppendTo(nil)})
	}
	m := proto.NewMessage{ContentType: "text/plain", Retention: time.Hour, Delay: delay}
	reply := must(t, n, Proposal{Command: (&proto.UploadCommit{Upload: upload, Message: m,
		Parts: 2, Bytes: int64(len(large)), CRC: crc32.Checksum([]byte(large), crc32.MakeTable(crc32.Castagnoli))}).AppendTo(nil)})
	return reply.Published.ID(0)
}

func (c *scrubbed) checkpoint() {
	for _, n := range c.all() {
		if _, err := n.replica.Engine.Checkpoint(); err != nil {
			c.t.Fatal(err)
		}
	}
}

// discardLogs leaves the packs as the only copies on disk.
func (c *scrubbed) discardLogs() {
	for _, n := range c.all() {
		if err := (scrubHost{n}).DiscardLog(testContext(c.t)); err != nil {
			c.t.Fatal(err)
		}
	}
}

// restart stops all nodes, calls between, and starts them with empty caches.
func (c *scrubbed) restart(between func()) {
	for _, name := range founders {
		c.stop(name)
	}
	between()
	c.start(founders...)
	c.leader()
}

// damage applies one kind of damage to the pack that holds a label on a node, and returns the pack's path.
func (c *scrubbed) damage(node string, message int, how string) string {
	c.t.Helper()
	paths, _ := filepath.Glob(filepath.Join(c.dirs[node], "engine", "gen-*", "pack-*"))
	for _, path := range slices.Backward(paths) {
		content, _ := os.ReadFile(path)
		at := int64(bytes.Index(content, []byte(label(message))))
		// A linked segment also has the log entries of the messages that were copied.
		if linked := bytes.HasPrefix(content, []byte("TWB1")); at < 0 || linked != (message%4 == 3 || message == 24) {
			continue
		}
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			c.t.Fatal(err)
		}
		switch how {
		case "flip":
			_, err = f.WriteAt([]byte{content[at] ^ 4}, at)
		case "zero":
			_, err = f.WriteAt(make([]byte, 4096), at&^4095)
		case "truncate":
			err = f.Truncate(at)
		case "remove":
			err = os.Remove(path)
		}
		if err := errors.Join(err, f.Close()); err != nil {
			c.t.Fatal(err)
		}
		return path
	}
	c.t.Fatalf("no pack of %s holds %s", node, label(message))
	return ""
}

func scrubStatus(t testing.TB, n *Node, question string) (s repairlog.Status) {
	t.Helper()
	raw, err := n.AskMember(context.Background(), n.cfg.Name, repairlog.Subject, []byte(question))
	if err == nil {
		err = json.Unmarshal(raw, &s)
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// scrub runs a pass on all nodes at once, and returns the results by node.
func (c *scrubbed) scrub() map[string]repairlog.Status {
	c.t.Helper()
	out := make(map[string]repairlog.Status)
	for _, name := range founders {
		out[name] = scrubStatus(c.t, c.node(name), repairlog.Start)
	}
	for _, name := range founders {
		asked := out[name].Now
		c.eventually("the scrub of "+name, func() bool {
			out[name] = scrubStatus(c.t, c.node(name), "")
			return !out[name].LastScrub.Started.Before(asked)
		})
	}
	return out
}

// sound checks that a pass finds nothing.
func (c *scrubbed) sound() {
	c.t.Helper()
	for name, s := range c.scrub() {
		if p := s.LastScrub; p.Repaired+p.Lost+p.Damaged+len(s.Damaged) > 0 || p.Bytes < limits.PartBytes/2 {
			c.t.Fatalf("%s: %+v", name, s)
		}
	}
	c.agree()
}

// readAll receives the topic in a new group, through the leader, and compares it with the published bodies.
func (c *scrubbed) readAll() {
	c.t.Helper()
	c.groups++
	n := c.node(c.leader())
	var got []string
	for {
		ds := must(c.t, n, Proposal{Command: receiveCommand("t", fmt.Sprint("g", c.groups), 10)}).Deliveries
		if len(ds) == 0 {
			break
		}
		for _, d := range ds {
			body := string(d.Body)
			for i := uint32(0); d.Large != nil && i < d.Large.Parts; i++ {
				part, err := n.LoadPart(testContext(c.t), &d, i)
				if err != nil {
					c.t.Fatal(err)
				}
				body += string(part)
			}
			got = append(got, body)
		}
	}
	if !slices.Equal(got, c.bodies) {
		c.t.Fatalf("received %d messages that are not the %d published", len(got), len(c.bodies))
	}
}

//tier:slow
func TestScrubRepairsSeededDamage(t *testing.T) {
	for k, how := range []string{"flip", "zero", "truncate", "remove"} {
		for _, stopped := range []bool{false, true} {
			if stopped != (k%2 == 1) && os.Getenv("TERCET_CAMPAIGN") == "" {
				continue // each case takes two elections
			}
			t.Run(fmt.Sprintf("%s stopped=%t", how, stopped), func(t *testing.T) {
				c := newScrubbed(t, true)
				rng := rand.New(rand.NewPCG(uint64(len(t.Name())), 1))
				// Every node is damaged, but no message on all three. Each has damage in a copied pack and in a linked one.
				damage := func() {
					c.damage("n1", 25, how)
					small, linked := rng.Perm(6), rng.Perm(6)
					for i, name := range founders {
						kind := "flip"
						if i == 0 {
							kind = how
						}
						c.damage(name, 4*small[i]+rng.IntN(3), kind)
						c.damage(name, 4*linked[i]+3, kind)
					}
					c.damage("n2", 24, "flip")
				}
				if stopped {
					c.discardLogs() // a stopped node with a damaged log is rebuilt instead
					c.restart(damage)
				} else {
					damage()
				}
				for name, s := range c.scrub() {
					if s.LastScrub.Damaged+s.LastScrub.Lost > 0 || s.Totals[repairlog.Payload] < 2 {
						t.Fatalf("%s: %+v", name, s)
					}
				}
				c.restart(func() {})
				c.sound()
				c.readAll()
			})
		}
	}
}

func TestConsumerGetsTheRightBytesFromDamagedPacks(t *testing.T) {
	c := newScrubbed(t, true)
	c.discardLogs()
	c.restart(func() {})
	c.inSync(3)
	lead := c.leader()
	for _, message := range []int{1, 7, 24} {
		c.damage(lead, message, "flip")
	}
	c.readAll()
	c.scrub()
	if r := scrubStatus(t, c.node(lead), "").Repairs; len(r) == 0 || !slices.Contains(founders, r[0].Source) || r[0].Source == lead {
		t.Fatalf("repairs: %+v", r)
	}
	c.sound()
}

//tier:slow
func TestMessagesWithoutAnIntactCopyAreCountedAsLost(t *testing.T) {
	c := newScrubbed(t, true)
	c.discardLogs()
	// The group holds a lease on message 1, and has not received the other two.
	leased := must(t, c.node(c.leader()), Proposal{Command: receiveCommand("t", "g", 2)}).Deliveries
	c.checkpoint()
	c.restart(func() {
		for _, name := range founders {
			for _, message := range []int{1, 7, 25} {
				c.damage(name, message, "flip")
			}
		}
	})
	var named string
	preserved := 0
	c.eventually("the repair of all packs", func() bool {
		named, preserved = "", 0
		sound := true
		for name, s := range c.scrub() {
			sound = sound && s.LastScrub.Damaged == 0
			files, _ := os.ReadDir(filepath.Join(c.dirs[name], "engine", "lost"))
			preserved += len(files)
			for _, r := range s.Repairs {
				if r.Kind == repairlog.Lost {
					named += r.Detail
				}
			}
		}
		return sound
	})
	n := c.node(c.leader())
	if id := proto.NewSealer(n.Secret()).MessageID(leased[1].ID); !strings.Contains(named, id) || preserved < 3 {
		t.Fatalf("%d packs are preserved, and %s is not in: %s", preserved, id, named)
	}
	a, err := n.Query(testContext(t), proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Max: 1})
	if err != nil || maps.Collect(a.Groups[0].Lost.All())[proto.LostDamaged] != 3 || a.Groups[0].Lost.Total() != 3 {
		t.Fatalf("%+v, %v", a.Groups, err)
	}
	c.bodies = slices.Concat(c.bodies[:1], c.bodies[2:7], c.bodies[8:24])
	c.readAll()
	c.agree()
}

// A node is down, so the loss cannot be recorded. Commands that read the block fail, and the nodes keep running.
//
//tier:slow
func TestCommandsThatReadAnUnavailablePayload(t *testing.T) {
	c := newScrubbed(t, true)
	c.discardLogs()
	c.stop("n3")
	c.makeLeader("n1")
	c.stop("n2")
	for _, name := range founders {
		c.damage(name, 1, "flip")
	}
	c.start("n2") // only n1 has the block in its cache
	c.makeLeader("n1")
	propose := func(command proto.Command) (Reply, error) {
		return c.node("n1").Propose(testContext(t), Proposal{Command: command.AppendTo(nil)})
	}
	copyStream := &proto.KeyCopy{From: "t", To: "u"}
	for _, command := range []proto.Command{copyStream, &proto.Exec{Ops: []proto.ExecOp{{Command: copyStream}}}} {
		if r, err := propose(command); errs.CodeOf(err) != errs.Overloaded {
			t.Fatalf("%T: %+v, %v", command, r, err)
		}
	}
	all := &proto.Query{Kind: proto.QueryStreamRange, Topic: "t", Stream: &proto.StreamQuery{End: proto.StreamIDMax, Count: 3}}
	create := &proto.StreamGroup{Op: proto.GroupCreate, Key: "t"}
	// A session keeps no answer to a read of a stream. So if n1 loses its leader and resends the transaction, the outcome is unknown.
	c.eventually("a transaction with a known outcome", func() bool {
		c.makeLeader("n2")
		create.Group += "s"
		r, err := propose(&proto.Exec{Ops: []proto.ExecOp{{Query: all}, {Command: create}}})
		if r.Code == errs.OutcomeUnknown {
			return false
		}
		if err != nil || r.Stream == nil || r.Stream.Exec[0].Result.Code != errs.Unreadable || r.Stream.Exec[1].Result.Code != errs.OK {
			t.Fatalf("a read and a write: %v, %+v, %v", r.Code, r.Stream, err)
		}
		return true
	})
	read := &proto.StreamReadGroup{Group: create.Group, Consumer: "c", Count: 3, Streams: []proto.StreamPosition{{Key: "t", New: true}}}
	if r, err := propose(&proto.Exec{Ops: []proto.ExecOp{{Command: read}}}); err != nil || firstResult(r.Result).Given() != 2 {
		t.Fatalf("XREADGROUP: %+v, %v", r, err)
	}

	c.start("n3")
	c.eventually("a COPY after the loss is recorded", func() bool {
		r, err := propose(copyStream)
		return err == nil && r.Code == errs.OK
	})
	c.bodies = slices.Delete(c.bodies, 1, 2)
	c.readAll()
	c.eventually("the repair of all packs", func() bool {
		return !slices.ContainsFunc(c.all(), func(n *Node) bool { _, _, err := n.replica.Engine.FullHash(); return err != nil })
	})
	c.agree()
}

// All nodes restart with different blocks damaged, and each must replay a COPY that reads them.
func TestReplayWaitsForADamagedPayload(t *testing.T) {
	c := newScrubbed(t, true)
	must(t, c.node(c.leader()), Proposal{Command: (&proto.KeyCopy{From: "t", To: "u"}).AppendTo(nil)})
	c.agree()
	c.restart(func() {
		for i, name := range founders {
			c.damage(name, i, "flip")
		}
	})
	for _, name := range founders {
		c.eventually("a repair of "+name, func() bool { return len(c.node(name).dir.Repairs.Record().Repairs) > 0 })
		if r := c.node(name).dir.Repairs.Record().Repairs; r[0].Kind != repairlog.Payload {
			t.Fatalf("%s: %+v", name, r)
		}
	}
	c.agree()
	c.readAll()
}

func TestBackupRepairsTheStore(t *testing.T) {
	c := newScrubbed(t, true)
	n := c.node(c.follower())
	c.damage(n.cfg.Name, 1, "flip")
	b, err := n.Backup(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if _, err := restoreBackup(b, t.TempDir()); err != nil {
		t.Fatal(err)
	}
}

// A cluster's only node cannot be rebuilt, so it reports a damaged table and keeps running.
func TestScrubKeepsTheOnlyNodeRunning(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Repair, cfg.Peers = true, nil })
	c.start("n1")
	n := c.node(c.leader())
	must(t, n, Proposal{Command: publishCommand("t", "body")})
	if _, err := n.replica.Engine.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	tables, _ := filepath.Glob(filepath.Join(n.cfg.Dir, "engine", "gen-*", "*.sst"))
	// The engine keeps the table open, so only the scrub misses it.
	if _, _, err := n.replica.Engine.FullHash(); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(tables[0]); err != nil {
		t.Fatal(err)
	}
	scrubStatus(t, n, repairlog.Start)
	c.eventually("the end of the pass", func() bool { return n.Err() != nil || !n.dir.Repairs.Record().LastScrub.Finished.IsZero() })
	if pass := n.dir.Repairs.Record().LastScrub; n.Err() != nil || pass.Damaged == 0 {
		t.Fatalf("%+v, %v", pass, n.Err())
	}
}

//tier:slow
func TestNothingIsLostWhileANodeWithACopyIsDown(t *testing.T) {
	c := newScrubbed(t, true)
	c.stop("n3")
	lead := c.node(c.leader())
	c.damage("n1", 1, "flip")
	c.damage("n2", 1, "flip")
	if err := lead.scrubber.VerifyStore(testContext(t)); err == nil || !strings.Contains(err.Error(), "node "+lead.cfg.Name) {
		t.Fatalf("verifying a store that cannot be repaired: %v", err)
	}
	c.start("n3")
	c.inSync(3)
	c.scrub()
	c.restart(func() {})
	c.sound()
	c.readAll()
}

//tier:slow
func TestSnapshotSenderRepairsWhatItSends(t *testing.T) {
	c := newScrubbed(t, true)
	c.discardLogs()
	lead, victim := c.roles()
	c.stop(victim)
	if err := os.RemoveAll(c.dirs[victim]); err != nil {
		t.Fatal(err)
	}
	for i, n := range c.all() {
		c.damage(n.cfg.Name, i, "flip") // whichever of the two leads
	}
	c.members(c.node(lead).ReplaceMember, victim)
	c.start(victim)
	c.inSync(3)
	c.makeLeader(victim)
	c.readAll()
}

func TestWithoutRepairDamageIsOnlyReported(t *testing.T) {
	c := newScrubbed(t, false)
	pack := c.damage("n2", 3, "flip") // also a WAL segment
	if err := os.WriteFile(filepath.Join(c.dirs["n2"], "node.json"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s := c.scrub()
	if got := s["n2"]; got.LastScrub.Damaged != 3 || len(got.Repairs) != 0 || len(got.Damaged) != 1 || !strings.HasPrefix(got.Damaged[0], pack) || s["n1"].LastScrub.Damaged != 0 {
		t.Fatalf("%+v", s)
	}
	if err := c.node("n2").scrubber.VerifyStore(testContext(t)); err == nil || !strings.Contains(err.Error(), "node n2: "+pack) || c.node("n2").Err() != nil {
		t.Fatalf("verifying: %v; the node: %v", err, c.node("n2").Err())
	}
}

func TestScrubStopsANodeWithADamagedTable(t *testing.T) {
	c := newScrubbed(t, true)
	n := c.node(c.follower())
	tables, _ := filepath.Glob(filepath.Join(n.cfg.Dir, "engine", "gen-*", "*.sst"))
	for _, table := range tables {
		if err := os.Truncate(table, 10); err != nil {
			t.Fatal(err)
		}
	}
	scrubStatus(t, n, repairlog.Start)
	c.eventually("the node to stop", func() bool { return n.Err() != nil })
	if _, corrupt := errors.AsType[*engine.CorruptError](n.Err()); !corrupt {
		t.Fatal(n.Err())
	}
}

func TestScrubWithRepeatedRepairsStopsTheNode(t *testing.T) {
	c := newScrubbed(t, true)
	n := c.node(c.follower())
	for hours := 8; hours > 0; hours -= 2 {
		if err := n.dir.Repairs.Add(repairlog.Repair{Kind: repairlog.Payload, Time: time.Now().Add(-time.Duration(hours) * time.Hour)}); err != nil {
			t.Fatal(err)
		}
	}
	c.eventually("the node to stop", func() bool {
		if n.Err() != nil {
			return true
		}
		// Each pass finds new damage, because the node stays while a zone is out of sync.
		if raw, err := n.scrubber.ServeStatus(nil); err == nil && !bytes.Contains(raw, []byte(`"current"`)) {
			_ = os.Remove(filepath.Join(n.cfg.Dir, "engine", "CURRENT"))
			_, _ = n.scrubber.ServeStatus([]byte(repairlog.Start))
		}
		return false
	})
	if !errors.Is(n.Err(), ErrDamaged) || errors.Is(n.Err(), ErrRepairPending) {
		t.Fatal(n.Err())
	}
}

func TestScrubContinuesAfterARestart(t *testing.T) {
	c := newScrubbed(t, true)
	started := time.Now().Add(-time.Hour).UTC()
	const stageFiles = 3
	if err := c.node("n1").dir.Repairs.SetScrub(repairlog.Scrub{Started: started, Bytes: 5, Cursor: []byte{stageFiles}}); err != nil {
		t.Fatal(err)
	}
	c.stop("n1")
	c.start("n1")
	c.eventually("the end of the pass", func() bool {
		last := scrubStatus(t, c.node("n1"), "").LastScrub
		return last.Started.Equal(started) && last.Bytes == 5
	})

	if err := os.Remove(filepath.Join(c.dirs["n1"], "node.json")); err != nil {
		t.Fatal(err)
	}
	if s := c.scrub()["n1"]; s.Totals[repairlog.File] != 1 {
		t.Fatalf("%+v", s)
	}
	c.stop("n1")
	c.start("n1")
}

// BenchmarkPublishWhileScrubbing compares the latency of 1 KiB publishes with and without a scrub on all three nodes, which share the disk
// of TMPDIR. Each iteration is one whole pass, and then as long without one. Use -benchtime=3x.
//
// Latency also rises for several seconds now and then without a scrub, and the p99 of all publishes mostly shows which half that fell into. The
// median of the half-second phases' p99 does not.
func BenchmarkPublishWhileScrubbing(b *testing.B) {
	const (
		publishers = 4
		pause      = 2 * time.Millisecond
		phase      = 500 * time.Millisecond
	)
	nodes, lead := startBenchNodes(b)
	publish := func(command []byte) time.Duration {
		at := time.Now()
		if r, err := lead.Propose(context.Background(), Proposal{Command: command}); err != nil || r.Code != errs.OK {
			b.Error(r.Code, err)
		}
		return time.Since(at)
	}
	body := strings.Repeat("x", 1<<10)
	for range 128 { // 32 MiB in copied packs
		var wg sync.WaitGroup
		for i := range 32 {
			wg.Go(func() { publish(publishCommand(fmt.Sprint("backlog", i), slices.Repeat([]string{body}, 8)...)) })
		}
		wg.Wait()
	}
	measure := func() []time.Duration {
		var wg sync.WaitGroup
		latencies, end := make([][]time.Duration, publishers), time.Now().Add(phase)
		for p := range publishers {
			wg.Go(func() {
				for ; time.Now().Before(end); time.Sleep(pause) {
					latencies[p] = append(latencies[p], publish(publishCommand("t", body)))
				}
			})
		}
		wg.Wait()
		return slices.Sorted(slices.Values(slices.Concat(latencies...)))
	}
	idle := func() bool {
		return !slices.ContainsFunc(nodes, func(n *Node) bool { return !scrubStatus(b, n, "").Current.Started.IsZero() })
	}
	var without, with [][]time.Duration
	for b.Loop() {
		for _, n := range nodes {
			scrubStatus(b, n, repairlog.Start)
		}
		phases := 0
		for ; phases == 0 || !idle(); phases++ {
			with = append(with, measure())
		}
		for range phases {
			without = append(without, measure())
		}
	}
	for name, phases := range map[string][][]time.Duration{"idle": without, "scrub": with} {
		var p99s []time.Duration
		for _, phase := range phases {
			p99s = append(p99s, phase[len(phase)*99/100])
		}
		all := slices.Concat(phases...)
		slices.Sort(all)
		slices.Sort(p99s)
		b.ReportMetric(float64(p99s[len(p99s)/2].Microseconds()), name+"-median-p99-us")
		b.ReportMetric(float64(all[len(all)/2].Microseconds()), name+"-p50-us")
		b.ReportMetric(float64(all[len(all)*99/100].Microseconds()), name+"-p99-us")
	}
}
