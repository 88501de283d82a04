package proposal

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/internal/proposal/longpoll"
)

// fakeLeader is what a batcher needs of a node.
type fakeLeader struct {
	mu      sync.Mutex
	entries [][]byte
	press   bool
	asked   int // how often the batcher has looked whether the disk is behind
	refusal *errs.Error
}

func (f *fakeLeader) env(t *testing.T) batcherEnv {
	return batcherEnv{
		stamp: func() proto.Stamp { return proto.Stamp{Cluster: 1, Wall: 1} },
		level: func() uint32 { return feature.Max },
		propose: func(entry []byte) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.entries = append(f.entries, entry)
		},
		pressed: func() bool { f.mu.Lock(); defer f.mu.Unlock(); f.asked++; return f.press },
		refuse: func(proto.Kind, Workload, bool, Require) *errs.Error {
			f.mu.Lock()
			defer f.mu.Unlock()
			return f.refusal
		},
		fatal: func(err error) { t.Error(err) },
	}
}

func (f *fakeLeader) proposed() [][]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([][]byte(nil), f.entries...)
}

func (f *fakeLeader) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

// startBatcher runs a batcher until the end of the test.
func startBatcher(t *testing.T, f *fakeLeader, bytesMax int64) *batcher {
	c := newBatcher(f.env(t), bytesMax)
	stop := make(chan struct{})
	done := make(chan struct{})
	go func() { c.run(stop); close(done) }()
	t.Cleanup(func() { close(stop); <-done })
	return c
}

// outcomes collects what becomes of ops.
type outcomes struct {
	mu  sync.Mutex
	got map[uint64]command.Outcome
}

func (o *outcomes) Finish(p *command.Op, out command.Outcome) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.got == nil {
		o.got = make(map[uint64]command.Outcome)
	}
	o.got[p.Number] = out
}

func (o *outcomes) of(number uint64) (command.Outcome, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	out, ok := o.got[number]
	return out, ok
}

func publishOp(number uint64, size int, to command.Origin) *command.Op {
	o := &command.Op{Session: 1, Number: number, Lowest: 1, Bytes: publishCommand("t", string(make([]byte, size))), From: to}
	if err := o.Inspect(); err != nil {
		panic(err)
	}
	return o
}

// While there is room each op is an entry of its own; without room they gather, up to the target size.
func TestBatcherBatches(t *testing.T) {
	f := &fakeLeader{}
	c := startBatcher(t, f, 64<<20)
	var out outcomes
	c.setMode(Open)
	for i := range uint64(entriesInFlight) {
		c.enqueue(publishOp(i, 10, &out))
		poll(t, "an entry for each", func() bool { return len(f.proposed()) == int(i)+1 })
	}
	const more = 600
	for i := range uint64(more) {
		c.enqueue(publishOp(100+i, 1<<10, &out))
	}
	if n := len(f.proposed()); n != entriesInFlight {
		t.Fatalf("%d entries in flight", n)
	}
	total := 0
	for done := 0; total < more; done++ {
		n := len(f.proposed())
		if done == n {
			t.Fatalf("%d of %d commands were proposed", total, more)
		}
		if c.take(f.proposed()[done]) == nil {
			t.Fatal("an entry in flight is not known")
		}
		if left := more - total; left < limits.EntryBytesTarget/2>>10 && n > done+1 {
			continue // less than half an entry waits until nothing is in flight
		}
		poll(t, "the next entry", func() bool { return len(f.proposed()) == n+1 })
		entry := f.proposed()[n]
		info, err := proto.InspectEntry(entry)
		if err != nil {
			t.Fatal(err)
		}
		if len(entry) > limits.EntryBytesTarget+2<<10 {
			t.Fatalf("an entry of %d bytes", len(entry))
		}
		total += info.Commands
	}
	if total != more {
		t.Fatalf("%d commands in the entries, want %d", total, more)
	}
}

// fedBatcher is a batcher whose entries are made by hand.
type fedBatcher struct {
	*batcher
	t      *testing.T
	out    outcomes
	number uint64
}

func newFedBatcher(t *testing.T) *fedBatcher {
	c := &fedBatcher{t: t, batcher: newBatcher((&fakeLeader{}).env(t), 64<<20)}
	c.setMode(Open)
	return c
}

func (c *fedBatcher) bring(n, size int) {
	for range n {
		c.number++
		c.enqueue(publishOp(c.number, size, &c.out))
	}
}

// expect makes the next entry, which should have so many ops.
func (c *fedBatcher) expect(what string, ops int) (entry []byte) {
	c.t.Helper()
	got := 0
	b, wait := c.next()
	if b != nil {
		got, entry = len(b.ops), b.entry
	}
	if got != ops {
		c.t.Fatalf("%s: an entry of %d ops, want %d", what, got, ops)
	}
	if c.lingerOps > 0 && wait <= 0 {
		c.t.Fatalf("%s: nothing ends the wait", what)
	}
	return entry
}

// Beside an entry in flight the next one waits for twice as many ops, or half of what an entry holds, unless that one was small.
func TestBatcherBeside(t *testing.T) {
	c := newFedBatcher(t)
	c.bring(lingerOpsMin-1, 10)
	c.expect("nothing in flight", lingerOpsMin-1)
	c.bring(1, 10)
	c.expect("one beside a small entry", 1)
	c = newFedBatcher(t)
	c.bring(10, 10)
	c.expect("nothing in flight", 10)
	c.bring(19, 10)
	c.expect("less than twice as many", 0)
	c.bring(1, 10)
	c.expect("twice as many", 20)
	c.bring(1, limits.EntryBytesTarget/2)
	c.expect("half of what an entry holds", 1)
}

// Callers that were just answered are waited for when nothing is in flight: all of a few publishers and three quarters of many, beside
// what waits, but not for ever, and not the next time when they stayed away.
func TestBatcherLinger(t *testing.T) {
	c := newFedBatcher(t)
	late := func() { // the wait is over
		if c.lingerOps == 0 {
			t.Fatal("nobody is waited for")
		}
		c.lingerUntil = time.Now()
	}
	c.bring(8, 10)
	first := c.expect("nothing in flight", 8)
	c.bring(3, 10)
	c.take(first)
	c.lingerUntil = time.Now().Add(time.Hour)
	c.expect("before anybody is back", 0)
	c.bring(7, 10)
	c.expect("with seven of eight", 0)
	c.bring(1, 10)
	second := c.expect("with all eight", 11)

	c.take(second)
	c.bring(1, 10)
	late()
	third := c.expect("in vain", 1)
	c.take(third)
	c.bring(5, 10)
	third = c.expect("after a small entry", 5)
	c.take(third)
	c.bring(1, 10)
	c.expect("after a wait in vain", 1)

	c = newFedBatcher(t)
	c.bring(80, 10)
	c.take(c.expect("many", 80))
	c.lingerUntil = time.Now().Add(time.Hour)
	c.bring(59, 10)
	c.expect("with 59 of 80", 0)
	c.bring(1, 10)
	c.expect("with 60 of 80", 60)

	// The longer it is in vain, the longer it is left.
	c = newFedBatcher(t)
	waits := 0
	for range 200 {
		c.bring(8, 10)
		entry := c.expect("all of them", 8)
		c.take(entry)
		if c.lingerOps > 0 {
			waits++
			late()
			c.expect("nobody", 0)
		}
	}
	if waits < 3 || waits > 8 {
		t.Errorf("%d of 200 entries were waited for in vain", waits)
	}
}

// A few consumers that work through a backlog come to share each entry, which as few publishers do not.
func TestBatcherLingersForConsumers(t *testing.T) {
	c := newFedBatcher(t)
	consume := func(cmd proto.Command, n int) {
		for range n {
			c.number++
			o := &command.Op{Session: 1, Number: c.number, Lowest: 1, Bytes: cmd.AppendTo(nil), From: &c.out}
			if err := o.Inspect(); err != nil {
				t.Fatal(err)
			}
			c.enqueue(o)
		}
	}
	applied := func(entry []byte) {
		c.take(entry)
		c.lingerUntil = time.Now().Add(time.Hour)
	}
	read := &proto.Receive{Topic: "t", Group: "g", Max: 100, Visibility: time.Minute}
	ack := &proto.StreamAck{Key: "t", Group: "g", IDs: make([]proto.StreamID, 1)}

	consume(read, 1)
	applied(c.expect("one consumer", 1))
	consume(ack, 1)
	applied(c.expect("one consumer again", 1))

	consume(read, 2)
	entry := c.expect("two of four", 2)
	consume(read, 2)
	c.expect("the others, while that entry is in flight", 0)
	applied(entry)
	consume(ack, 1)
	c.expect("three of four", 0)
	consume(ack, 1)
	applied(c.expect("all four", 4))
	consume(read, 3)
	c.expect("three of four again", 0)
	c.lingerUntil = time.Now()
	c.expect("after the wait", 3)

	c = newFedBatcher(t)
	c.bring(2, 10)
	consume(ack, 1)
	applied(c.expect("two publishers and a consumer", 3))
	c.bring(1, 10)
	c.expect("the next publish", 1)
}

// Long polls that a publish wakes have no backlog, so the next publish does not wait for their consumers.
func TestBatcherDoesNotLingerForWokenPolls(t *testing.T) {
	c := newFedBatcher(t)
	c.env.eng = undeliverable{}
	for i := range lingerConsumersMin {
		c.number++
		cmd := proto.Receive{Topic: "t", Group: fmt.Sprint("g", i), Max: 1, Visibility: time.Minute}
		o := &command.Op{Session: 1, Number: c.number, Lowest: 1, Bytes: cmd.AppendTo(nil), From: &c.out}
		o.WaitUntil = time.Now().Add(time.Hour)
		if err := o.Inspect(); err != nil {
			t.Fatal(err)
		}
		if got := c.polls.Add(o); got != longpoll.Waiting {
			t.Fatalf("adding receive %d gave %v", i, got)
		}
		defer c.polls.Done(o)
	}
	c.bring(1, 10)
	c.take(c.expect("a publish and the polls that it wakes", 1+lingerConsumersMin))
	c.lingerUntil = time.Now().Add(time.Hour)
	c.bring(1, 10)
	c.expect("the next publish", 1)
}

// Parts of large messages go behind everything else, one at a time, while others publish, and as many as may be in flight
// when nobody does.
func TestBatcherParts(t *testing.T) {
	f := &fakeLeader{}
	c := startBatcher(t, f, 64<<20)
	var out outcomes
	part := func(number uint64) {
		cmd := proto.UploadPart{Upload: 1, Number: uint32(number), Data: make([]byte, limits.PartBytes)}
		o := &command.Op{Session: 1, Number: number, Lowest: 1, Bytes: cmd.AppendTo(nil), From: &out}
		if err := o.Inspect(); err != nil {
			t.Fatal(err)
		}
		c.enqueue(o)
	}
	// next waits for entry i, and returns how many parts and others it has.
	next := func(i int) (parts, others int) {
		t.Helper()
		poll(t, "the entry", func() bool { return len(f.proposed()) > i })
		info, err := proto.InspectEntry(f.proposed()[i])
		if err != nil {
			t.Fatal(err)
		}
		parts = len(f.proposed()[i]) / limits.PartBytes
		return parts, info.Commands - parts
	}
	c.setMode(Open)
	at := 0
	expect := func(what string, parts, others int) {
		t.Helper()
		if p, o := next(at); p != parts || o != others {
			t.Fatalf("%s: entry %d has %d parts and %d others", what, at, p, o)
		}
		at++
	}
	c.enqueue(publishOp(1, 10, &out))
	expect("a small one", 0, 1)
	for i := range uint64(200) {
		part(10 + i)
	}
	expect("parts behind it", 1, 0)
	c.enqueue(publishOp(2, 10, &out))
	expect("a small one beside a part in flight", 0, 1)
	c.take(f.proposed()[0])
	c.take(f.proposed()[2])
	if n := len(f.proposed()); n != at {
		t.Fatalf("%d entries while a part is in flight", n)
	}
	for range smallRecently {
		c.take(f.proposed()[at-1])
		c.take(f.proposed()[1])
		expect("one part after the other", 1, 0)
	}
	c.take(f.proposed()[at-1])
	poll(t, "all entries that may be in flight", func() bool { return len(f.proposed()) == at+entriesInFlight })
}

// While others send, parts rest after one; they go by themselves when that is over.
func TestBatcherPartsRest(t *testing.T) {
	f := &fakeLeader{}
	c := startBatcher(t, f, 64<<20)
	var out outcomes
	rest := func(until time.Time) {
		c.mu.Lock()
		c.partFrom = until
		c.mu.Unlock()
		c.Wake()
	}
	rest(time.Now().Add(time.Hour))
	c.setMode(Open)
	cmd := proto.UploadPart{Upload: 1, Data: make([]byte, limits.PartBytes)}
	part := &command.Op{Session: 1, Number: 1, Lowest: 1, Bytes: cmd.AppendTo(nil), From: &out}
	if err := part.Inspect(); err != nil {
		t.Fatal(err)
	}
	c.enqueue(part)
	for i := range 3 {
		c.enqueue(publishOp(uint64(2+i), 10, &out))
		poll(t, "the small one", func() bool { return len(f.proposed()) == i+1 })
		if n := len(f.proposed()[i]); n > limits.PartBytes {
			t.Fatalf("an entry of %d bytes while parts rest", n)
		}
		c.take(f.proposed()[i])
	}
	rest(time.Now().Add(time.Millisecond)) // nothing but the time wakes it
	poll(t, "the part", func() bool { return len(f.proposed()) == 4 })
}

// A command larger than the target still goes, alone.
func TestBatcherLargeCommand(t *testing.T) {
	f := &fakeLeader{}
	c := startBatcher(t, f, 64<<20)
	var out outcomes
	c.setMode(Gathering)
	c.enqueue(publishOp(1, 1<<20, &out))
	c.enqueue(publishOp(2, 10, &out))
	if n := len(f.proposed()); n != 0 {
		t.Fatalf("%d entries before the service is open", n)
	}
	c.setMode(Open)
	poll(t, "two entries", func() bool { return len(f.proposed()) == 2 })
}

// Back-pressure and full queues refuse with nothing proposed; what may have been proposed before is kept.
func TestBatcherRefusals(t *testing.T) {
	f := &fakeLeader{press: true}
	c := startBatcher(t, f, 10<<10)
	var out outcomes
	c.setMode(Open)
	poll(t, "the pressure to be seen", func() bool { return c.isPressed() })
	expect := func(number uint64, code errs.Code) {
		t.Helper()
		got, ok := out.of(number)
		if !ok || got.Kind != command.Refused || got.Err.Code != code || got.Err.RetryAfter <= 0 {
			t.Fatalf("op %d: %+v, %v", number, got, ok)
		}
	}
	// What comes while the disk is behind waits for it, as far as the queue reaches.
	c.enqueue(publishOp(1, 6<<10, &out))
	c.enqueue(publishOp(2, 6<<10, &out))
	looked := func() (n int) { f.set(func() { n = f.asked }); return n }
	before := looked()
	poll(t, "the batcher to look twice", func() bool { return looked() >= before+2 })
	if got, ok := out.of(1); ok || len(f.proposed()) != 0 {
		t.Fatalf("the first op is not waiting: %+v", got)
	}
	expect(2, errs.Overloaded)
	repeat := publishOp(5, 6<<10, &out)
	repeat.Repeat = true
	c.enqueue(repeat)
	if got, ok := out.of(5); ok {
		t.Fatalf("a repeat was refused: %+v", got)
	}
	f.set(func() { f.press = false })
	poll(t, "what waits to be proposed", func() bool { return len(f.proposed()) == 1 })
	poll(t, "the pressure to end", func() bool { return !c.isPressed() })

	f.set(func() { f.refusal = &errs.Error{Code: errs.DiskFull, RetryAfter: time.Second} })
	c.enqueue(publishOp(3, 10, &out))
	poll(t, "the refusal", func() bool { _, ok := out.of(3); return ok })
	expect(3, errs.DiskFull)
	repeat = publishOp(4, 10, &out)
	repeat.Repeat = true
	c.enqueue(repeat)
	poll(t, "the repeat to be proposed", func() bool { return len(f.proposed()) == 2 })
	f.set(func() { f.refusal = &errs.Error{Code: errs.Unsupported, RetryAfter: time.Second} })
	repeat = publishOp(6, 10, &out)
	repeat.Repeat = true
	c.enqueue(repeat)
	poll(t, "the refusal of what no leader proposes", func() bool { _, ok := out.of(6); return ok })
	expect(6, errs.Unsupported)

	c.setMode(Gathering)
	for i := range uint64(4) {
		c.enqueue(publishOp(10+i, 4<<10, &out))
	}
	expect(12, errs.Overloaded)
}

// Closing sends everything back, and says of each op whether it may have been proposed.
func TestBatcherClose(t *testing.T) {
	f := &fakeLeader{}
	c := startBatcher(t, f, 64<<20)
	var out outcomes
	c.setMode(Open)
	c.enqueue(publishOp(1, 10, &out))
	poll(t, "an entry", func() bool { return len(f.proposed()) == 1 })
	c.setMode(Gathering)
	c.enqueue(publishOp(2, 10, &out))
	withdrawn := publishOp(3, 10, &out)
	c.enqueue(withdrawn)
	if !withdrawn.Withdraw() {
		t.Fatal("a queued op cannot be taken back")
	}
	c.setMode(Closed)
	c.enqueue(publishOp(4, 10, &out))
	for number, proposed := range map[uint64]bool{1: true, 2: false, 3: false, 4: false} {
		if got, ok := out.of(number); !ok || got.Kind != command.Again || got.Proposed != proposed {
			t.Errorf("op %d: %+v, %v", number, got, ok)
		}
	}
	if c.take(f.proposed()[0]) != nil {
		t.Error("an entry is still known after closing")
	}
	if c.entriesPending() != 0 {
		t.Error("something is in flight after closing")
	}
}

// The publishes that wait are answered in order, each at its own requirement.
func TestAcks(t *testing.T) {
	var inSync, all uint64
	a := &acks{watermark: func() (uint64, uint64) { return inSync, all }, zones: func(index uint64) int {
		if index <= all {
			return 3
		}
		return 2
	}, intended: func() int { return 3 }}
	var out outcomes
	add := func(number, index uint64, r Require) {
		o := publishOp(number, 1, &out)
		o.Reply.Index, o.Require = index, r
		a.add(o)
	}
	add(1, 10, InSyncZones)
	add(2, 11, AllZones)
	add(3, 12, InSyncZones)
	check := func(want map[uint64]int) {
		t.Helper()
		a.advance()
		for number := uint64(1); number <= 3; number++ {
			got, ok := out.of(number)
			zones, done := want[number]
			if ok != done || ok && (got.Kind != command.Replied || got.Zones != zones) {
				t.Errorf("marks %d and %d: publish %d: %+v, %v", inSync, all, number, got, ok)
			}
		}
	}
	check(nil)
	inSync = 10
	check(map[uint64]int{1: 2})
	inSync, all = 12, 10
	check(map[uint64]int{1: 2, 3: 2})
	all = 11
	check(map[uint64]int{1: 2, 2: 3, 3: 2})
	if a.waiting() != 0 {
		t.Error("something waits")
	}
	// One that was taken back is not done for that: its caller waits for the next attempt.
	o := publishOp(6, 1, &out)
	o.Reply.Index, o.Require = 19, InSyncZones
	o.Phase.Store(command.Proposed)
	o.Withdraw()
	a.add(o)
	a.advance()
	add(4, 20, InSyncZones)
	a.setClosed(true)
	add(5, 21, InSyncZones)
	for _, number := range []uint64{6, 4, 5} {
		if got, ok := out.of(number); !ok || got.Kind != command.Again || !got.Proposed {
			t.Errorf("publish %d: %+v, %v", number, got, ok)
		}
	}
}

// A pop waits for the in-sync zones like any write, but only for popWait.
func TestAcksOfPops(t *testing.T) {
	var inSync uint64
	a := &acks{watermark: func() (uint64, uint64) { return inSync, inSync }, zones: func(uint64) int { return 2 }}
	var out outcomes
	now := time.Unix(0, 0)
	for index := range uint64(3) {
		o := publishOp(index, 1, &out)
		o.Reply.Index, o.Require, o.Pops = 10+index, InSyncZones, true
		a.add(o)
		a.releasePops(now)
		now = now.Add(10 * time.Millisecond)
	}
	check := func(waiting int) {
		t.Helper()
		if got, ok := out.of(uint64(2 - waiting)); a.waiting() != waiting || !ok || got.Kind != command.Replied {
			t.Errorf("%d wait, want %d; the one before them: %+v, %v", a.waiting(), waiting, got, ok)
		}
	}
	inSync = 10
	a.advance()
	check(2)
	second := time.Unix(0, 0).Add(10*time.Millisecond + 50*time.Millisecond) // with two ticks of 25 ms, the documented 100 ms
	a.releasePops(second.Add(-time.Millisecond))
	check(2)
	a.releasePops(second)
	check(1)
	a.setClosed(true)
	if got, _ := out.of(2); got.Kind != command.Again || !got.Proposed {
		t.Errorf("after the end of the term: %+v", got)
	}
}

// A publish that requires every zone is not acknowledged by the voters that remain after a removal.
func TestAcksWithFewerVotersThanIntended(t *testing.T) {
	a := &acks{watermark: func() (uint64, uint64) { return 10, 10 }, zones: func(uint64) int { return 2 }, intended: func() int { return 3 }}
	var out outcomes
	for number, r := range []Require{AllZones, InSyncZones} {
		o := publishOp(uint64(number), 1, &out)
		o.Reply.Index, o.Require = 10, r
		a.add(o)
	}
	a.advance()
	if got, ok := out.of(0); !ok || got.Kind != command.Refused || got.Err.Code != errs.OutcomeUnknown {
		t.Errorf("all: %+v, %v", got, ok)
	}
	if got, ok := out.of(1); !ok || got.Kind != command.Replied || got.Zones != 2 {
		t.Errorf("in-sync: %+v, %v", got, ok)
	}
}
