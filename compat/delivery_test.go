package compat

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/headroom"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// interruptedNode lets a test act between the first command of a delivery and its reply. It has lost the parts of large entries, as after
// their removal and a checkpoint.
type interruptedNode struct {
	*raft.Node
	between   atomic.Pointer[func()]
	failPages atomic.Bool
}

func (n *interruptedNode) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	r, err := n.Node.Propose(ctx, p)
	if r.Given() > 0 {
		if between := n.between.Swap(nil); between != nil {
			(*between)()
		}
	}
	return r, err
}

func (n *interruptedNode) Submit(p raft.Proposal, done func(raft.Reply, error)) {
	n.Node.Submit(p, func(r raft.Reply, err error) {
		if r.Given() == 0 || n.between.Load() == nil {
			done(r, err)
			return
		}
		go func() {
			(*n.between.Swap(nil))()
			done(r, err)
		}()
	})
}

func (n *interruptedNode) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if q.Kind == proto.QueryStreamRest && n.failPages.Load() {
		return proto.Answer{}, errs.Of(errs.NoLeader)
	}
	q, _ = proto.DecodeQuery(proto.AppendQuery(nil, &q)) // as if forwarded
	return n.Node.Query(ctx, q)
}

func (*interruptedNode) LoadPart(context.Context, *proto.Delivery, uint32) ([]byte, error) {
	return nil, errs.Of(errs.MessageNotFound)
}

// fillStream makes the stream s with the group g and seven entries, of which three fit in 4 MiB.
func (c *client) fillStream() {
	c.together("DEL s", "XGROUP CREATE s g 0 MKSTREAM")
	for _, ms := range "1234567" {
		c.do("XADD", "s", string(ms)+"-1", "f", strings.Repeat(string(ms), 1<<20))
	}
}

// wantEntries checks which of those entries a command returns. READ stands for XREADGROUP GROUP g.
func (c *client) wantEntries(line, want string) {
	c.t.Helper()
	reply := c.do(strings.Fields(strings.Replace(line, "READ", "XREADGROUP GROUP g", 1))...)
	times := entryTimes(reply)
	for _, ms := range times {
		if ms != "*" && !strings.Contains(reply, ms+"-1|*2|$1|f|$1048576|"+ms+ms) {
			c.t.Errorf("%s: entry %s lacks its fields", line, ms)
		}
	}
	if got := strings.Join(times, ""); got != want {
		c.t.Errorf("%s: entries %q, want %q: %s", line, got, want, short(reply))
	}
}

func TestLargeDeliveryShowsOneInstant(t *testing.T) {
	testenv.Bulk(t)
	nodes, _, addrs := threeServers(t, Limits{})
	follower, other := &interruptedNode{Node: nodes[1]}, dial(t, addrs[0])
	_, addr := start(t, Options{Backend: follower})
	c := dial(t, addr)
	c.fillStream()
	const all, take = "XREADGROUP GROUP g c STREAMS s >", "XREADGROUP GROUP g d COUNT 1 STREAMS s >"
	for _, x := range []struct{ before, read, between, want string }{
		{"PING", "READ c COUNT 5 STREAMS s >", take, "12345"},
		{"PING", "READ c BLOCK 0 STREAMS s >", take, "1234567"},
		{"PING", "READ c BLOCK 0 NOACK STREAMS s >", take, "1234567"},
		{"PING", "READ c COUNT 6 NOACK STREAMS s >", take, "123456"},
		{"PING", "READ c COUNT 3 STREAMS s s > >", take, "123456"},
		{all, "READ c STREAMS s 0", "XACK s g 1-1 5-1", "1234567"},
		{all, "READ d CLAIM 0 STREAMS s >", "XACK s g 1-1 5-1", "1234567"},
		{all, "XCLAIM s g d 0 1-1 2-1 3-1 4-1 5-1 6-1", "XACK s g 1-1 6-1", "123456"},
		{"PING", "READ c STREAMS s >", "XDEL s 1-1 5-1", "1234567"},
		{"PING", "READ c STREAMS s >", "DEL s", "23467"},
	} {
		c.together("XGROUP DESTROY s g", "XGROUP CREATE s g 0", x.before)
		done := make(chan []string, 1)
		follower.between.Store(new(func() { done <- other.together(x.between) }))
		c.wantEntries(x.read, x.want)
		<-done
	}
}

func TestLargeDeliveryReturnsWhatItCannotLoad(t *testing.T) {
	testenv.Bulk(t)
	node := &interruptedNode{Node: nodetest.Start(t, 1)[0]}
	_, addr := start(t, Options{Backend: node})
	c := dial(t, addr)
	for _, x := range []struct{ drop, option, length, pending string }{{"YES", "NOACK", ":0", ":0"}, {"NO", "NOACK", ":7", ":0"}, {"NO", "", ":7", ":7"}} {
		c.fillStream()
		c.want("TERCET SETSTREAM s DROPACKNOWLEDGED "+x.drop, "+OK")
		node.failPages.Store(true)
		c.wantEntries("READ c "+x.option+" STREAMS s >", "123")
		node.failPages.Store(false)
		c.wantEntries("READ c "+x.option+" STREAMS s >", "4567")
		c.check([][2]string{{"XLEN s", x.length}, {"XPENDING s g", "*4|" + x.pending + "|…"}})
	}
	node.failPages.Store(true)
	const tooLarge = "-ERR the reply would be too large: the entries stay pending…"
	c.check([][2]string{{"XREADGROUP GROUP g c STREAMS s 0", tooLarge}, {"XCLAIM s g c 0 1-1 2-1 3-1 4-1", tooLarge}})
	node.failPages.Store(false)
	c.want("XDEL s 2-1 6-1", ":2")
	if got := strings.Join(entryTimes(c.together("XREADGROUP GROUP g c STREAMS s 0")[0]), ""); got != "12*3456*7" {
		t.Errorf("the history has %s", got)
	}
}

func TestLargeDeliveryReturnsIfItsClientHasLeft(t *testing.T) {
	node := &interruptedNode{Node: nodetest.Start(t, 1)[0]}
	s, addr := start(t, Options{Backend: node})
	c := dial(t, addr)
	for _, x := range []struct{ drop, option, pipeline string }{
		{"NO", "NOACK", "SET k v\r\n"}, {"NO", "", "SET k v\r\n"}, {"YES", "NOACK", "SET k v\r\n"},
		{"NO", "NOACK", ""}, {"NO", "BLOCK 0", ""},
	} {
		t.Logf("%q", x)
		c.fillStream()
		c.want("TERCET SETSTREAM s DROPACKNOWLEDGED "+x.drop, "+OK")
		leaves, left := dial(t, addr), make(chan struct{})
		node.between.Store(new(func() {
			for _, other := range s.clients.list() {
				if other.nc.RemoteAddr().String() == leaves.nc.LocalAddr().String() {
					other.replies.Kill("")
				}
			}
			close(left)
		}))
		leaves.raw(x.pipeline + "XREADGROUP GROUP g gone COUNT 7 " + x.option + " STREAMS s >\r\n" + x.pipeline)
		<-left
		var got []string
		testenv.Eventually(t, "all entries", func() bool {
			if reply := c.together("XREADGROUP GROUP g c NOACK STREAMS s >")[0]; reply != "*-1" {
				got = append(got, entryTimes(reply)...)
			}
			return len(got) >= 7
		})
		if strings.Join(got, "") != "1234567" {
			t.Errorf("the next reader got %s", got)
		}
		c.check([][2]string{{"XPENDING s g", "*4|:0|…"}})
	}
}

func TestReadThatCannotLoadALargeEntryReturnsIt(t *testing.T) {
	node := &damagedNode{Node: nodetest.Start(t, 1)[0]}
	_, addr := start(t, Options{Backend: node})
	c := dial(t, addr)
	c.want("XGROUP CREATE s g 0 MKSTREAM", "+OK")
	c.do("XADD", "s", "1-1", "f", strings.Repeat("1", 5<<20))
	const read = "XREADGROUP GROUP g c NOACK STREAMS s >"
	node.damaged.Store(true)
	c.check([][2]string{{read, "-ERR …"}})
	node.damaged.Store(false)
	if got := c.together(read)[0]; !strings.Contains(got, "$5242880|111") {
		t.Errorf("the next read gets %s", short(got))
	}
}

// shortNode has no memory for the next entries in parts.
type shortNode struct {
	*raft.Node
	refusals atomic.Int64
}

func (n *shortNode) LoadPart(ctx context.Context, d *proto.Delivery, part uint32) ([]byte, error) {
	if n.refusals.Add(-1) >= 0 {
		return nil, errs.Of(errs.MemoryLimit)
	}
	return n.Node.LoadPart(ctx, d, part)
}

func TestGroupPassesEntriesThatDoNotFitInMemory(t *testing.T) {
	testenv.Bulk(t)
	node := &shortNode{Node: nodetest.Start(t, 1)[0]}
	_, addr := start(t, Options{Backend: node})
	c, large := dial(t, addr), strings.Repeat("v", 5<<20)
	for i, value := range []string{large, large, "v", "v"} {
		c.do("XADD", "s", itoa(int64(i+1))+"-1", "f", value)
	}
	for _, x := range []struct{ option, pending string }{{"", "1234"}, {"NOACK", "1"}} {
		c.together("XGROUP DESTROY s g", "XGROUP CREATE s g 0")
		read := "XREADGROUP GROUP g c COUNT 100 " + x.option + " STREAMS s >"
		want := func(line, entries string) {
			t.Helper()
			if got := c.together(line)[0]; got[0] == '-' || strings.Join(entryTimes(got), "") != entries {
				t.Fatalf("%s: %s, want the entries %s", line, short(got), entries)
			}
		}
		endShortage := headroom.Watch(func() (limit, sockets int64) { return 1 << 40, 1 << 40 }, 0)
		if got := c.together(read)[0]; !strings.HasPrefix(got, "-OOM") || !strings.Contains(got, "entry 1-1") {
			t.Errorf("%s: %s", read, short(got))
		}
		endShortage()
		c.want("XPENDING s g IDLE 3600000 - + 10 c", "*0")
		node.refusals.Store(1) // the next one fits only alone
		want(read, "2")
		want(read, "34")
		want("XREADGROUP GROUP g c STREAMS s 0", x.pending)
	}
}

// damagedNode cannot read the entry 5-1 as part of a rest, nor any entry that is stored in parts.
type damagedNode struct {
	*raft.Node
	damaged atomic.Bool
}

func (n *damagedNode) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if q.Kind == proto.QueryStreamRest && n.damaged.Load() && slices.ContainsFunc(q.Stream.Entries, func(e proto.StreamEntry) bool { return e.ID.Ms == 5 }) {
		return proto.Answer{}, errs.Of(errs.Unreadable)
	}
	return n.Node.Query(ctx, q)
}

func (n *damagedNode) LoadPart(ctx context.Context, d *proto.Delivery, part uint32) ([]byte, error) {
	if n.damaged.Load() {
		return nil, errs.Of(errs.Unreadable)
	}
	return n.Node.LoadPart(ctx, d, part)
}

func TestLargeDeliveryOmitsOnlyUnreadableEntries(t *testing.T) {
	testenv.Bulk(t)
	node := &damagedNode{Node: nodetest.Start(t, 1)[0]}
	_, addr := start(t, Options{Backend: node})
	c := dial(t, addr)
	for _, x := range []struct{ before, read, pending string }{
		{"PING", "READ c STREAMS s >", ":6"},
		{"PING", "READ c NOACK STREAMS s >", ":0"},
		{"TERCET SETSTREAM s DROPACKNOWLEDGED YES", "READ c NOACK STREAMS s >", ":0"},
		{"XREADGROUP GROUP g d STREAMS s >", "XCLAIM s g c 0 1-1 2-1 3-1 4-1 5-1 6-1 7-1 8-1", ":6"},
	} {
		c.fillStream()
		c.do("XADD", "s", "8-1", "f", strings.Repeat("8", 5<<20))
		c.together(x.before)
		node.damaged.Store(true)
		c.wantEntries(x.read, "123467")
		node.damaged.Store(false)
		if got := c.together("XREADGROUP GROUP g c NOACK STREAMS s >")[0]; !slices.Equal(entryTimes(got), []string{"5", "8"}) || !strings.Contains(got, "$5242880|888") {
			t.Errorf("after %s, the next read gets %s", x.read, short(got))
		}
		c.check([][2]string{{"XPENDING s g", "*4|" + x.pending + "|…"}})
	}
}

func TestDeliveryOfMoreEntriesThanOneStepTakes(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	_, _, addrs := threeServers(t, Limits{})
	c := dial(t, addrs[1])
	c.want("XGROUP CREATE s g 0 MKSTREAM", "+OK")
	const read = "XREADGROUP GROUP g c COUNT 200000 STREAMS s >"
	c.together(read, "PING")
	c.wantScript(`for i=1,120000 do redis.call('xadd','s',i..'-1','f',string.rep('v',50)) end`, "$-1")
	c.raw(read + "\r\nXADD s * f v\r\n")
	var count string
	for range 5 {
		count, _ = c.r.ReadString('\n')
	}
	if count != "*120000\r\n" {
		t.Errorf("the reply has %q entries", count)
	}
}

func TestTransactionReadsTheLargeEntryThatItRemoves(t *testing.T) {
	testenv.Bulk(t)
	_, addr := start(t, Options{Backend: &interruptedNode{Node: nodetest.Start(t, 1)[0]}})
	c, value := dial(t, addr), strings.Repeat("v", 4<<20)
	for _, x := range [][2]string{{"XRANGE s - +", "DEL s"}, {"XREAD STREAMS s 0", "XTRIM s MAXLEN 0"}, {"XREVRANGE s + -", "XADD s MAXLEN 1 * f v"}} {
		c.do("XADD", "s", "*", "f", value)
		if got := c.together("MULTI", x[0], "EXEC")[2]; !strings.HasPrefix(got, "*1|-ERR a large entry") {
			t.Errorf("%s without the parts: %s", x[0], short(got))
		}
		if got := c.together("MULTI", x[0], x[1], "EXEC")[3]; !strings.Contains(got, "|f|$4194304|vvv") {
			t.Errorf("%s: %s", x, short(got))
		}
	}
}
