package proposal

import (
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

func do(t *testing.T, s *Session, c proto.Command, wait time.Duration) Reply {
	t.Helper()
	call, _ := NewCall(Proposal{Command: c.AppendTo(nil), Wait: wait}, InSyncZones)
	r, err := s.Do(t.Context(), call)
	if err != nil {
		t.Fatalf("%T: %v", c, err)
	}
	return r
}

// After the change, the receive has to pass 10,000 keys that wait for another deployment.
//
//tier:unraced
func TestReceiveWaitsForTheStepsOfItsIndex(t *testing.T) {
	g := newGroup(t)
	submit := func(s *Session, c proto.Command) <-chan Reply {
		return g.submit(s, Proposal{Command: c.AppendTo(nil)})
	}
	configure := func(excluded ...string) proto.Command {
		return &proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{Ordered: true, ExcludeDeployments: excluded}}
	}
	message := func(key, deployment string) proto.NewMessage {
		return proto.NewMessage{Retention: time.Hour, Deployment: deployment, Headers: []proto.Header{{Name: proto.HeaderKey, Value: key}}}
	}
	<-submit(g.local, configure())
	for key := 0; key < 10_000; {
		p := &proto.Publish{Topic: "t"}
		for ; len(p.Messages) < 100; key++ {
			p.Messages = append(p.Messages, message(strconv.Itoa(key), "old"), message(strconv.Itoa(key), "new"))
		}
		<-submit(g.local, p)
	}
	for i, wait := range []time.Duration{0, time.Minute} {
		s, name := []*Session{g.local, g.remote}[i], "round"+strconv.Itoa(i)
		<-submit(s, &proto.Publish{Topic: "t", Messages: []proto.NewMessage{message(name, "new")}})
		changed := submit(s, configure(name))
		receive := &proto.Receive{Topic: "t", Group: "g", Deployment: "new", Max: 10, Visibility: time.Minute, Park: wait > 0}
		r := do(t, s, receive, wait)
		c := <-changed
		if len(r.Deliveries) != 1 || r.Index < c.Index+3 {
			t.Errorf("%d deliveries in entry %d, after the change in entry %d", len(r.Deliveries), r.Index, c.Index)
		}
	}
}

// slowIndex is never ready.
type slowIndex struct{ indexes }

var keyedTopics = proto.LargeTopics{"": proto.LargeKeyed, "t": proto.LargeKeyed}

func (slowIndex) LargeTopics() proto.LargeTopics { return keyedTopics }
func (slowIndex) Preparation(receive []byte, _ int64, _ bool) proto.Command {
	return &proto.GroupSet{Topic: "t", Group: "g" + string(receive)}
}

func TestGroupsTakeTurnsAtPreparation(t *testing.T) {
	p := &preparer{indexes: slowIndex{}, large: keyedTopics, now: func() int64 { return 0 }}
	steps := map[string]bool{}
	for range 3 {
		for _, group := range "aaaabaac" {
			p.hold(&command.Op{Kind: proto.CmdReceive, Bytes: []byte{byte(group)}})
		}
		steps[string(p.endEntry().Bytes)] = true
	}
	if len(steps) != 3 {
		t.Errorf("three entries prepare %d groups", len(steps))
	}
}

func TestWaitForAnIndexEnds(t *testing.T) {
	for want, o := range map[string]*command.Op{"deferred": {Session: 1}, "waiting": {WaitUntil: time.Unix(1, 0)}, "proposed": {Repeat: true}} {
		var now proto.Stamp
		got := ""
		p := &preparer{indexes: slowIndex{}, large: keyedTopics, now: func() int64 { return now.Cluster }, enqueue: func(*command.Op) {}}
		p.wait = func(*command.Op) { got = "waiting" }
		o.Receive = &proto.Receive{}
		o.Kind, o.From = proto.CmdReceive, command.OriginFunc(func(*command.Op, command.Outcome) { got = "deferred" })
		for ; got == "" && now.Cluster < 2*preparationMax; now.Cluster += 100 {
			if held := p.hold(o); held {
				p.endEntry().End(command.Outcome{})
			} else {
				got = "proposed"
			}
		}
		if got != want {
			t.Errorf("the receive ended as %q, want %q", got, want)
		}
	}
}

// lateIndex is ready at every tenth question, each of which takes a second.
type lateIndex struct {
	slowIndex
	now atomic.Int64
}

func (x *lateIndex) Preparation([]byte, int64, bool) proto.Command {
	if x.now.Add(1000)%10_000 == 0 {
		return nil
	}
	return &proto.Tick{}
}

func TestReceiveOutlastsItsSequenceNumbers(t *testing.T) {
	g := newGroup(t)
	x := &lateIndex{slowIndex: slowIndex{g.leader.env.Engine}}
	replaced := make(chan struct{})
	g.leader.Urge(&proto.Tick{}, func(bool) { // on the batcher's goroutine
		g.leader.batcher.preparer.indexes, g.leader.batcher.preparer.now = x, x.now.Load
		close(replaced)
	})
	<-replaced
	for _, s := range []*Session{g.local, g.remote} {
		do(t, s, &proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 1)}, 0)
		first := s.LowestNumber()
		r := do(t, s, &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour}, 0)
		if numbers := s.LowestNumber() - first; len(r.Deliveries) != 1 || numbers < 3 {
			t.Errorf("%d deliveries under %d sequence numbers", len(r.Deliveries), numbers)
		}
	}
}

// failMany leaves n thousand retries that are due.
func failMany(t *testing.T, s *Session, topic string, n int) {
	for range n {
		do(t, s, &proto.Publish{Topic: topic, Messages: make([]proto.NewMessage, 1000)}, 0)
		release := &proto.Settle{Topic: topic, Group: "g", Op: proto.Release}
		for _, d := range do(t, s, &proto.Receive{Topic: topic, Group: "g", Max: 1000, Visibility: time.Hour}, 0).Deliveries {
			release.Receipts = append(release.Receipts, d.Receipt)
		}
		do(t, s, release, 0)
	}
}

func TestReceiveDeliversBehindTrimmedRetries(t *testing.T) {
	g := newGroup(t)
	for topic, s := range map[string]*Session{"local": g.local, "remote": g.remote} {
		failMany(t, g.local, topic, 9)
		do(t, s, &proto.StreamTrim{Key: topic, Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 1}}, 0)
		if r := do(t, s, &proto.Receive{Topic: topic, Group: "g", Max: 1, Visibility: time.Hour}, 0); len(r.Deliveries) != 1 {
			t.Errorf("%s: %+v", topic, r)
		}
	}
}

//tier:unraced
func TestCommandsWaitForACleanup(t *testing.T) {
	g := newGroup(t)
	for topic, wait := range map[string]time.Duration{"at-once": 0, "long-poll": time.Minute, "short-poll": time.Microsecond} {
		failMany(t, g.local, topic, 80)
		lowered := do(t, g.local, &proto.GroupSet{Topic: topic, Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 5}}, 0)
		seek := do(t, g.remote, &proto.GroupSet{Topic: topic, Group: "g", Seek: true}, 0)
		r := do(t, g.local, &proto.Receive{Topic: topic, Group: "g", Max: 1, Visibility: time.Hour}, wait)
		if seek.Index < lowered.Index+4 || len(r.Deliveries) != 1 || r.Deliveries[0].Count != 1 || r.Deliveries[0].Receipt.Offset != 0 {
			t.Errorf("%s: changes in entries %d and %d, then %+v", topic, lowered.Index, seek.Index, r.Deliveries)
		}
	}
}

// largeGroup is in topic "t".
type largeGroup struct {
	indexes
	busy []string
}

func (*largeGroup) LargeTopics() proto.LargeTopics { return nil }
func (*largeGroup) MayCleanUp(topic []byte) bool   { return string(topic) == "t" }
func (g *largeGroup) BusyTopics(int64) []string    { return g.busy }
func (*largeGroup) MustWait(trait.Use, int64) bool { return true }

func TestCommandWaitsFromTheProposalOfASeekToTheEndOfItsCleanup(t *testing.T) {
	commands := func(topic string) []proto.Command {
		return []proto.Command{
			&proto.GroupSet{Topic: topic}, &proto.GroupOverride{Topic: topic}, &proto.Parked{Topic: topic, Op: proto.Drop},
			&proto.Hold{Topic: topic, Visibility: time.Second, Publish: &proto.Publish{Topic: topic, Messages: make([]proto.NewMessage, 1)}},
			&proto.StreamReadGroup{Streams: []proto.StreamPosition{{Key: topic}}}, &proto.StreamClaim{Key: topic},
		}
	}
	op := func(i int, topic string) *command.Op {
		o := &command.Op{Request: command.OwnRequest(commands(topic)[i]), Repeat: true}
		if err := o.Inspect(); err != nil {
			t.Fatal(i, err)
		}
		return o
	}
	for i, c := range commands("") {
		g, now, kind := &largeGroup{}, int64(0), c.Kind()
		p := &preparer{indexes: g, now: func() int64 { return now }, enqueue: func(*command.Op) {}}
		seek := op(0, "t")
		seek.Ordered = i%2 == 0
		for _, o := range []*command.Op{seek, op(0, "small"), op(i, "small")} {
			if held := p.hold(o); held {
				t.Fatalf("command %v of topic %s waits", o.Kind, o.Topic)
			}
		}
		o := op(i, "t")
		for ; now < 2*preparationMax; now += 500 {
			p.beginEntry()
			if held := p.hold(o); !held {
				t.Fatalf("command %v was proposed after %d ms", kind, now)
			}
			g.busy = []string{"t"}
			p.endEntry().End(command.Outcome{})
		}
		now += cleanupWaitMax
		if held := p.hold(o); held {
			t.Errorf("command %v pins its session for the whole cleanup", kind)
		}
		if step := p.endEntry(); step != nil {
			step.End(command.Outcome{})
		}
		g.busy = nil
		p.beginEntry()
		if held := p.hold(o); held {
			t.Errorf("command %v waits after the cleanup", kind)
		}
	}
}
