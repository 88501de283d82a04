package raft

import (
	"slices"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal/longpoll"
)

func addCommand(key string, fields ...string) []byte {
	c := &proto.StreamAdd{Key: key}
	for _, f := range fields {
		c.Fields = append(c.Fields, []byte(f))
	}
	return c.AppendTo(nil)
}

func readGroupCommand(group string, count uint64, keys ...string) []byte {
	c := &proto.StreamReadGroup{Group: group, Consumer: "c", Count: count}
	for _, k := range keys {
		c.Streams = append(c.Streams, proto.StreamPosition{Key: k, New: true})
	}
	return c.AppendTo(nil)
}

// A read of several streams waits in the line of each. Whichever has something first serves it, in the entry that brings
// it, and nothing of it stays in the lines of the others.
func TestParkedReadOfSeveralStreams(t *testing.T) {
	c := ruled(t, func(cfg *Config) {
		cfg.test.parkSlice = time.Hour               // none is on its way back when an entry comes
		cfg.test.forwardMax = longpoll.WakeBatch / 2 // what waits takes no place from others
	})
	lead, via := c.roles()
	keys := []string{"a", "b", "c"}
	for _, k := range keys {
		must(t, c.node(lead), Proposal{Command: (&proto.StreamGroup{Op: proto.GroupCreate, Key: k, Group: "g", Create: true, EntriesRead: -1}).AppendTo(nil)})
	}
	type result struct {
		r   Reply
		err error
	}
	read := func(d time.Duration, keys ...string) chan result {
		got := make(chan result, 1)
		go func() {
			r, err := c.node(via).Propose(testContext(t), Proposal{Command: readGroupCommand("g", 1, keys...), Wait: d})
			got <- result{r, err}
		}()
		return got
	}
	wait := func(n int, keys ...string) chan result { // the n-th to wait
		got := read(time.Hour, keys...)
		c.eventually("a parked read", func() bool { return c.parked() == n })
		return got
	}
	for i, k := range keys {
		got := wait(1, "a", "b", "c", "b")
		p := must(t, c.node(lead), Proposal{Command: addCommand(k, "n", k)})
		r := <-got
		if r.err != nil || r.r.Stream == nil || len(r.r.Stream.Reads) != 1 || r.r.Stream.Reads[0].Key != k || r.r.Index != p.Index {
			t.Fatalf("round %d: added in entry %d, read %+v in entry %d, %v", i, p.Index, r.r.Stream, r.r.Index, r.err)
		}
		if left := c.node(lead).replica.Service.Parked(); left != 0 {
			t.Errorf("%d reads are still parked", left)
		}
	}
	// In the order of waiting, whatever else each waits for.
	first, second, third := wait(1, "a", "b"), wait(2, "b"), wait(3, "c", "b")
	for i, got := range []chan result{first, second, third} {
		must(t, c.node(lead), Proposal{Command: addCommand("b", "n", "x")})
		if r := <-got; r.err != nil || r.r.Stream == nil {
			t.Fatalf("waiter %d: %+v, %v", i, r.r, r.err)
		}
	}
	// Time ends it, and so does the end of one of the groups.
	if r := <-read(50*time.Millisecond, "a", "b"); r.err != nil || r.r.Stream != nil {
		t.Errorf("when its time was over: %+v, %v", r.r, r.err)
	}
	var all []chan result
	for i := range longpoll.WakeBatch + 1 {
		all = append(all, wait(i+1, "a", "b"))
	}
	must(t, c.node(lead), Proposal{Command: (&proto.StreamGroup{Op: proto.GroupDestroy, Key: "b", Group: "g"}).AppendTo(nil)})
	for i, got := range all {
		if r := <-got; errs.CodeOf(r.err) != errs.GroupNotFound && r.r.Code != errs.GroupNotFound {
			t.Errorf("waiter %d, when a group went: %+v, %v", i, r.r, r.err)
		}
	}
	c.agree()
}

// A waiting read of streams waits on the node that leads, is answered from there, and goes to the next leader.
func TestWaitingRead(t *testing.T) {
	const inHand = 8
	c := newCluster(t, func(cfg *Config) { cfg.test.forwardMax = inHand })
	c.start(founders...)
	c.inSync(3)
	lead, via := c.roles()
	must(t, c.node(lead), Proposal{Command: addCommand("a", "n", "old")})
	type result struct {
		a   proto.Answer
		err error
	}
	read := func(wait time.Duration) chan result {
		got := make(chan result, 1)
		q := proto.Query{Kind: proto.QueryStreamRead, Wait: wait, Stream: &proto.StreamQuery{Streams: []proto.StreamPosition{{Key: "a", ID: proto.StreamIDMax}, {Key: "b"}}}}
		go func() {
			a, err := c.node(via).Query(testContext(t), q)
			got <- result{a, err}
		}()
		return got
	}
	if r := <-read(20 * time.Millisecond); r.err != nil || r.a.Stream.HasEntries() {
		t.Fatalf("when its time was over: %+v, %v", r.a.Stream, r.err)
	}
	var all []chan result
	for range inHand + 1 { // those that wait take no place from others
		all = append(all, read(time.Hour))
	}
	waiting := func() bool { lead = c.leader(); return probe(c.node(lead)).WaitingReads() == inHand+1 }
	c.eventually("the reads to wait on the leader", waiting)
	// Another kind of key in the stream's place ends nothing.
	must(t, c.node(lead), Proposal{Command: (&proto.StringSet{Key: "b", Value: []byte("x")}).AppendTo(nil)})
	c.leaderBut(lead)
	c.eventually("the reads to wait on the next leader", waiting)
	must(t, c.node(via), Proposal{Command: (&proto.KeyDelete{Keys: []string{"b"}}).AppendTo(nil)})
	must(t, c.node(via), Proposal{Command: addCommand("b", "n", "new")})
	for _, got := range all {
		if r := <-got; r.err != nil || len(r.a.Stream.Reads) != 2 || len(r.a.Stream.Reads[1].Entries) != 1 {
			t.Fatalf("%+v, %v", r.a.Stream, r.err)
		}
	}
	c.eventually("nobody to wait", func() bool { return probe(c.node(c.leader())).WaitingReads() == 0 })
}

// Whoever heard from another node that a key has changed reads the new value, though the leader has yet to apply it.
func TestReadAfterOtherNodesApply(t *testing.T) {
	t.Run("string", func(t *testing.T) {
		a := readAfterOthers(t, (&proto.StringSet{Key: "k", Value: []byte("new")}).AppendTo(nil), proto.QueryString)
		if string(a.Value) != "new" {
			t.Errorf("read %+v", a)
		}
	})
	t.Run("stream", func(t *testing.T) {
		if a := readAfterOthers(t, addCommand("k", "n", "1"), proto.QueryStreamLen); a.Count != 1 {
			t.Errorf("read %+v", a)
		}
	})
}

func readAfterOthers(t *testing.T, change []byte, kind proto.QueryKind) *proto.StreamAnswer {
	c := ruled(t, nil) // n1 leads
	held, told := make(chan struct{}), make(chan struct{})
	release, tell := sync.OnceFunc(func() { close(held) }), sync.OnceFunc(func() { close(told) })
	var sets sync.WaitGroup
	defer sets.Wait()
	defer release()
	c.node("n1").OnKeys(func(keys []string) {
		if slices.Contains(keys, "before") {
			<-held
		}
	})
	c.node("n2").OnKeys(func(keys []string) {
		if slices.Contains(keys, "k") {
			tell() // some changes are told of twice
		}
	})
	for _, cmd := range [][]byte{(&proto.StringSet{Key: "before"}).AppendTo(nil), change} {
		before := c.node("n2").Status().AppliedIndex
		sets.Go(func() {
			if _, err := c.node("n1").Propose(testContext(t), Proposal{Command: cmd}); err != nil {
				t.Error(err)
			}
		})
		c.eventually("it to be applied", func() bool { return c.node("n2").Status().AppliedIndex > before })
	}
	<-told
	defer time.AfterFunc(100*time.Millisecond, release).Stop() // a read that does not wait is over by then
	a, err := c.node("n2").Query(testContext(t), proto.Query{Kind: kind, Topic: "k"})
	if err != nil || a.Stream == nil {
		t.Fatal(err)
	}
	return a.Stream
}
