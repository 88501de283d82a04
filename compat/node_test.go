package compat

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// nodeServer runs the front end on a cluster of one node.
func nodeServer(t *testing.T) (*Server, string) {
	t.Helper()
	return start(t, Options{Backend: nodetest.Start(t, 1)[0], FlushAllowed: true})
}

// TestPipelineSharesEntries: a thousand commands of one pipeline are far fewer entries of the log, and one transaction is one.
func TestPipelineSharesEntries(t *testing.T) {
	s, addr := nodeServer(t)
	c := dial(t, addr)
	c.want("XADD k 1-1 a b", "$3|1-1")
	before := s.backend.Status().AppliedIndex
	const n = 1000
	var b strings.Builder
	for i := range n {
		b.Write(encodeCommand("XADD", "k", fmt.Sprintf("2-%d", i+1), "f", "v"))
	}
	c.raw(b.String())
	for i := range n {
		if got, want := c.reply(), fmt.Sprintf("2-%d", i+1); !strings.HasSuffix(got, want) {
			t.Fatalf("reply %d: %s, want %s", i, got, want)
		}
	}
	c.want("XLEN k", ":1001")
	if entries := s.backend.Status().AppliedIndex - before; entries > n/10 {
		t.Errorf("%d commands of a pipeline took %d entries", n, entries)
	}
	// Reads among the writes see what stands before them, and hold up nothing that stands behind.
	before = s.backend.Status().AppliedIndex
	b.Reset()
	for range n / 2 {
		b.Write(encodeCommand("XADD", "mixed", "*", "f", "v"))
		b.Write(encodeCommand("XLEN", "mixed"))
	}
	c.raw(b.String())
	for i := range n / 2 {
		c.reply()
		if got, want := c.reply(), fmt.Sprint(":", i+1); got != want {
			t.Fatalf("read %d: %s, want %s", i, got, want)
		}
	}
	if entries := s.backend.Status().AppliedIndex - before; entries > n/10 {
		t.Errorf("%d writes and reads of a pipeline took %d entries", n, entries)
	}
	c.raw("XADD mixed * f v\r\nGET mixed\r\nXRANGE mixed - + COUNT 0\r\nXLEN none\r\n")
	c.reply()
	for _, want := range []string{"-" + render.ErrWrongType, "*-1", ":0"} {
		if got := c.reply(); got != want {
			t.Errorf("a read behind a write: %s, want %s", got, want)
		}
	}
	before = s.backend.Status().AppliedIndex
	c.raw("MULTI\r\n" + strings.Repeat("XADD tx * f v\r\n", 50) + "XLEN tx\r\nEXEC\r\n")
	for range 52 {
		c.reply()
	}
	if got := c.reply(); !strings.HasPrefix(got, "*51|") || !strings.HasSuffix(got, "|:50") {
		t.Errorf("EXEC: %s", got)
	}
	if entries := s.backend.Status().AppliedIndex - before; entries > 3 {
		t.Errorf("a transaction took %d entries", entries)
	}
}

// TestEmptyPolls: looking for work where there is none, as consumers do all day, writes nothing to the log, though entries are
// pending; what there is to be had is given.
func TestEmptyPolls(t *testing.T) {
	s, addr := nodeServer(t)
	c := dial(t, addr)
	claim := "XAUTOCLAIM k g c1 %d 0 COUNT 10"
	c.want("XADD k 1-1 f v", "$3|1-1")
	c.want("XGROUP CREATE k g 0", "+OK")
	c.do(strings.Fields("XREADGROUP GROUP g c1 COUNT 10 STREAMS k >")...)
	c.do(strings.Fields(fmt.Sprintf(claim, 3600000))...)
	const polls = 200
	before := s.backend.Status().AppliedIndex
	for range polls {
		c.want("XREADGROUP GROUP g c1 COUNT 10 STREAMS k >", "*-1")
		c.want(fmt.Sprintf(claim, 3600000), "*3|$3|0-0|*0|*0")
	}
	// The node's own entries are few: what is due, and once a minute that the consumer is still there.
	if entries := s.backend.Status().AppliedIndex - before; entries > polls/10 {
		t.Errorf("%d empty polls took %d entries", 2*polls, entries)
	}
	c.want(fmt.Sprintf(claim, 0), "*3|$3|0-0|*1|*2|$3|1-1|*2|$1|f|$1|v|*0")
	c.want("XDEL k 1-1", ":1")
	c.want(fmt.Sprintf(claim, 3600000), "*3|$3|0-0|*0|*1|$3|1-1")
	c.want("XADD k 1-2 f v", "$3|1-2")
	c.want("XREADGROUP GROUP g c1 STREAMS k >", "*1|*2|$1|k|*1|*2|$3|1-2|*2|$1|f|$1|v")
	c.want("XGROUP SETID k g 0", "+OK")
	c.want("XREADGROUP GROUP g c1 STREAMS k >", "*1|*2|$1|k|*1|*2|$3|1-2|*2|$1|f|$1|v")
	c.want("XREADGROUP GROUP g new STREAMS k >", "*-1")
	if got := c.do("XINFO", "CONSUMERS", "k", "g"); !strings.Contains(got, "|new|") {
		t.Errorf("an empty poll did not create its consumer: %s", got)
	}
	c.want("XREADGROUP GROUP none c1 STREAMS k >", "-NOGROUP No such key 'k' or consumer group 'none' in XREADGROUP with GROUP option")
}

// TestBlockInFullGroup: a read that waits in a group which holds as much as it may is given what comes free, and told why if nothing does.
func TestBlockInFullGroup(t *testing.T) {
	s, addr := nodeServer(t)
	propose := func(cmd proto.Command) {
		t.Helper()
		if r, err := s.backend.Propose(t.Context(), raft.Proposal{Command: cmd.AppendTo(nil)}); err != nil || r.Code != errs.OK {
			t.Fatalf("%T: %v, %v", cmd, r.Code, err)
		}
	}
	propose(&proto.Receive{Topic: "k", Group: "g", Max: 1, Visibility: time.Second}) // a group of the queue protocol holds less
	propose(&proto.StreamAdd{Key: "k", By: proto.AddExplicit, ID: proto.StreamID{Ms: 1}, Fields: [][]byte{nil, nil}})
	for range limits.UnsettledPerGroupMax / 10_000 {
		propose(&proto.Publish{Topic: "k", Messages: make([]proto.NewMessage, 10_000)})
	}
	propose(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "k", New: true}}})
	c, other := dial(t, addr), dial(t, addr)
	full := c.do("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", ">")
	if !strings.HasPrefix(full, "-OOM ") {
		t.Fatalf("without BLOCK: %s", full)
	}
	for _, consumer := range []string{"c", "new"} {
		got := "*-1"
		for tries := 0; got == "*-1" && tries < 20; tries++ { // a node that is held up for 100 ms says no more than that the time is over
			got = c.do("XREADGROUP", "GROUP", "g", consumer, "BLOCK", "5", "STREAMS", "k", ">")
		}
		if got != full {
			t.Errorf("%s has waited in vain: %s, want %s", consumer, got, full)
		}
	}
	c.send("XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "k", ">")
	other.want("XACK k g 1-0", ":1")
	if got := c.reply(); !strings.HasPrefix(got, "*1|*2|$1|k|*1|") {
		t.Errorf("after an acknowledgement: %s", got)
	}
	c.want("XGROUP SETID k g $", "+OK")
	c.want("XREADGROUP GROUP g c BLOCK 5 STREAMS k >", "*-1")
}

// TestBlocking: blocked reads are woken by what comes, end with their time, by CLIENT UNBLOCK, and with their connection, and
// what follows on the connection is answered after them.
func TestBlocking(t *testing.T) {
	s, addr := nodeServer(t)
	c, b := dial(t, addr), dial(t, addr)
	step := ""
	blockedNow := func(n int64) {
		t.Helper()
		waitFor(t, fmt.Sprintf("%d clients to block in %s", n, step), func() bool { return s.blocked.Load() == n })
	}
	c.want("XGROUP CREATE k g $ MKSTREAM", "+OK")
	id := strings.TrimPrefix(b.do("CLIENT", "ID"), ":")

	for _, read := range []string{"XREADGROUP GROUP g c1 BLOCK 0 STREAMS k >", "XREAD BLOCK 0 STREAMS k $", "XREAD BLOCK 0 STREAMS other k 0 $", "XREADGROUP GROUP g c1 BLOCK 0 STREAMS k k > >"} {
		step = read
		c.do("XREADGROUP", "GROUP", "g", "drain", "STREAMS", "k", ">")
		b.send(strings.Fields(read)...)
		blockedNow(1)
		b.raw("PING behind\r\n")
		added := c.do("XADD", "k", "*", "f", "v")
		if got := b.reply(); !strings.Contains(got, added) {
			t.Errorf("%s: %s, want %s", read, got, added)
		}
		if got := b.reply(); got != "$6|behind" {
			t.Errorf("%s: then %s", read, got)
		}
		blockedNow(0)

		b.send(strings.Fields(read)...)
		blockedNow(1)
		c.want("CLIENT UNBLOCK "+id, ":1")
		if got := b.reply(); got != "*-1" {
			t.Errorf("%s unblocked: %s", read, got)
		}
		b.send(strings.Fields(read)...)
		blockedNow(1)
		c.want("CLIENT UNBLOCK "+id+" ERROR", ":1")
		if got := b.reply(); got != "-UNBLOCKED client unblocked via CLIENT UNBLOCK" {
			t.Errorf("%s unblocked: %s", read, got)
		}
		if got := b.do(strings.Fields(strings.Replace(read, "BLOCK 0", "BLOCK 5", 1))...); got != "*-1" {
			t.Errorf("%s after 5 ms: %s", read, got)
		}
		// A client that goes is not given anything, whatever it has sent behind.
		for _, behind := range []string{"", "PING\r\n", "XADD k"} {
			gone := dial(t, addr)
			gone.send(strings.Fields(read)...)
			blockedNow(1)
			gone.raw(behind)
			gone.nc.Close()
			blockedNow(0)
		}
	}
	c.want("XADD k 99999999999999-1 f v", "$16|99999999999999-1")
	if got := c.do("XREADGROUP", "GROUP", "g", "c2", "STREAMS", "k", ">"); !strings.Contains(got, "99999999999999-1") {
		t.Errorf("an entry was given to a client that had gone: %s", got)
	}

	// XREAD waits on when its key goes, or becomes another type.
	step = "XREAD of a key that changes"
	b.send(strings.Fields("XREAD BLOCK 0 STREAMS z 0")...)
	blockedNow(1)
	c.want("SET z 1", "+OK")
	c.want("DEL z", ":1")
	c.want("XADD z 1-1 f v", "$3|1-1")
	if got := b.reply(); got != "*1|*2|$1|z|*1|*2|$3|1-1|*2|$1|f|$1|v" {
		t.Errorf("%s: %s", step, got)
	}
	// A blocked CLAIM takes what becomes idle, and what is new.
	step = "CLAIM"
	c.want("XGROUP CREATE z g 0", "+OK")
	c.do("XREADGROUP", "GROUP", "g", "c1", "STREAMS", "z", ">")
	got := b.do(strings.Fields("XREADGROUP GROUP g c2 BLOCK 0 CLAIM 50 STREAMS z >")...)
	if !strings.HasPrefix(got, "*1|*2|$1|z|*1|*4|$3|1-1|*2|$1|f|$1|v|:") || !strings.HasSuffix(got, "|:1") {
		t.Errorf("%s: %s", step, got)
	}
	b.want("XREADGROUP GROUP g c2 CLAIM 50 STREAMS z 0", "*1|*2|$1|z|*1|*2|$3|1-1|*2|$1|f|$1|v")
	b.send(strings.Fields("XREADGROUP GROUP g c2 BLOCK 0 CLAIM 3600000 STREAMS z k > >")...)
	blockedNow(1)
	c.want("XADD z 1-2 f v", "$3|1-2")
	if got := b.reply(); got != "*1|*2|$1|z|*1|*4|$3|1-2|*2|$1|f|$1|v|:0|:0" {
		t.Errorf("%s: %s", step, got)
	}

	b.send(strings.Fields("XREADGROUP GROUP g c2 BLOCK 0 CLAIM 3600000 STREAMS z >")...)
	blockedNow(1)
	c.want("XNACK z g FAIL IDS 1 1-2", ":1")
	if got := b.reply(); !strings.HasPrefix(got, "*1|*2|$1|z|*1|*4|$3|1-2|*2|$1|f|$1|v|:") || !strings.HasSuffix(got, "|:1") {
		t.Errorf("%s of what was given back: %s", step, got)
	}

	// What is pending already is given again once the group is set back.
	step = "SETID"
	b.send(strings.Fields("XREADGROUP GROUP g c2 BLOCK 0 STREAMS z >")...)
	blockedNow(1)
	c.want("XGROUP SETID z g 1-1", "+OK")
	if got := b.reply(); got != "*1|*2|$1|z|*1|*2|$3|1-2|*2|$1|f|$1|v" {
		t.Errorf("%s: %s", step, got)
	}

	// The group that a read waits for is destroyed.
	for _, end := range []string{"XGROUP DESTROY k g", "DEL k", "PEXPIRE k 20"} {
		c.do("XGROUP", "CREATE", "k", "g", "$", "MKSTREAM")
		b.send(strings.Fields("XREADGROUP GROUP g c1 BLOCK 0 STREAMS k >")...)
		blockedNow(1)
		c.want(end, ":1")
		if got := b.reply(); got != "-NOGROUP No such key 'k' or consumer group 'g' in XREADGROUP with GROUP option" {
			t.Errorf("%s: %s", end, got)
		}
	}
	step = ""
	b.want("XREADGROUP GROUP g c1 BLOCK -1 STREAMS k >", "-ERR timeout is negative")
	b.want("XREAD BLOCK 1.5 STREAMS k $", "-ERR timeout is not an integer or out of range")
}

// TestOneWaiterEach: of several that wait in one group, each entry wakes one, in the order in which they began to wait.
func TestOneWaiterEach(t *testing.T) {
	node := nodetest.Start(t, 1)[0]
	_, addr := start(t, Options{Backend: node})
	c := dial(t, addr)
	c.want("XGROUP CREATE k g $ MKSTREAM", "+OK")
	var waiting []*client
	for i := range 5 {
		w := dial(t, addr)
		w.send("XREADGROUP", "GROUP", "g", fmt.Sprint("c", i), "COUNT", "1", "BLOCK", "0", "STREAMS", "k", ">")
		waitFor(t, "the client to stand in the line", func() bool { return parkedOn(t, node) == i+1 })
		waiting = append(waiting, w)
	}
	for i, w := range waiting {
		id := fmt.Sprintf("%d-1", i+1)
		c.want("XADD k "+id+" f v", "$3|"+id)
		if got := w.reply(); !strings.Contains(got, id) {
			t.Errorf("waiter %d: %s", i, got)
		}
	}
}

// TestWatch: a transaction whose watched key has changed does nothing.
func TestWatch(t *testing.T) {
	_, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	c.want("SET a 1", "+OK")
	c.want("WATCH a", "+OK")
	other.want("SET a 2", "+OK")
	c.want("MULTI", "+OK")
	c.want("SET a 3", "+QUEUED")
	c.want("EXEC", "*-1")
	c.want("GET a", "$1|2")
	c.want("WATCH a", "+OK")
	c.want("MULTI", "+OK")
	c.want("SET a 3", "+QUEUED")
	c.want("PING", "+QUEUED")
	c.want("GET a", "+QUEUED")
	c.want("NOSUCH", "-ERR unknown command 'NOSUCH', with args beginning with: ")
	c.want("EXEC", "-EXECABORT Transaction discarded because of previous errors.")
	c.want("MULTI", "+OK")
	c.want("SET a 3", "+QUEUED")
	c.want("PING", "+QUEUED")
	c.want("XLEN a", "+QUEUED")
	c.want("GET a", "+QUEUED")
	c.want("EXEC", "*4|+OK|+PONG|-WRONGTYPE Operation against a key holding the wrong kind of value|$1|3")
}

// TestIdempotentAdd: a repetition answers the first entry's ID and adds nothing.
func TestIdempotentAdd(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	first := c.do("XADD", "k", "IDMP", "p", "1", "*", "f", "v")
	if again := c.do("XADD", "k", "IDMP", "p", "1", "*", "f", "v"); again != first {
		t.Errorf("%s, then %s", first, again)
	}
	if other := c.do("XADD", "k", "IDMP", "p", "2", "*", "f", "v"); other == first {
		t.Errorf("another id gives %s again", other)
	}
	auto := c.do("XADD", "k", "IDMPAUTO", "p", "*", "f", "w")
	if again := c.do("XADD", "k", "IDMPAUTO", "p", "*", "f", "w"); again != auto {
		t.Errorf("IDMPAUTO: %s, then %s", auto, again)
	}
	auto = c.do("XADD", "k", "IDMPAUTO", "p", "*", "f", "v", "g", "w")
	if again := c.do("XADD", "k", "IDMPAUTO", "p", "*", "g", "w", "f", "v"); again != auto {
		t.Errorf("IDMPAUTO in another order: %s, then %s", auto, again)
	}
	c.want("XLEN k", ":4")
	c.want("XADD k IDMP p 3 5-1 f v", "-ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs")
}

// TestClientCaching: a client hears once that a key has changed which it has read under tracking, and not before.
func TestClientCaching(t *testing.T) {
	_, addr := nodeServer(t)
	c, writer := dial(t, addr), dial(t, addr)
	c.do("HELLO", "3")
	c.want("CLIENT TRACKING ON OPTIN", "+OK")
	c.want("GET other", "_")
	change := func(value string) {
		t.Helper()
		writer.want("SET k "+value, "+OK")
		writer.want("SET other "+value, "+OK")
	}
	for _, read := range []func(){
		func() { c.want("GET k", "_") },
		func() { c.want("TTL k", ":-1") },
		func() {
			c.want("MULTI", "+OK")
			c.want("PTTL k", "+QUEUED")
			c.want("GET k", "+QUEUED")
			c.want("EXEC", "*2|:-1|$1|2")
		},
	} {
		c.want("CLIENT CACHING YES", "+OK")
		read()
		c.want("PING", "+PONG")
		change("1")
		if got := c.reply(); got != ">2|$10|invalidate|*1|$1|k" {
			t.Errorf("after a change: %s", got)
		}
		change("2")
		c.want("PING", "+PONG")
	}
	c.want("CLIENT CACHING YES", "+OK")
	c.want("XLEN s", ":0")
	if got := c.reply(); got != ">2|$10|invalidate|*1|$1|s" {
		t.Errorf("after a read of a stream: %s", got)
	}
	c.want("CLIENT CACHING YES", "+OK")
	c.want("GET k", "$1|2")
	c.want("CLIENT TRACKING OFF", "+OK")
	change("3")
	c.want("PING", "+PONG")
}
