package compat

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/nodetest"
)

func TestLargeRequestsAndRepliesWaitForTheBudget(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	s, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], Limits: Limits{LargeBytes: 1 << 20}})
	c, small, other := dial(t, addr), dial(t, addr), s.large.NewAccount("test")
	value := strings.Repeat("v", 5<<20)
	whole := bulkReply(value)
	exhaust := func() {
		waitFor(t, "the budget to be given back", func() bool { used, _ := s.large.Usage(); return used == 0 })
		other.Acquire(t.Context(), 2<<20)
	}
	waits := func() bool { _, waiting := s.large.Usage(); return waiting == 1 }
	for _, step := range [][2]string{
		{"SET k " + value, "+OK"}, {"GET k", whole}, {"EVAL return(redis.call('get','k')) 0", whole}, {"GETDEL k", whole},
		{"RPUSH l " + value, ":1"}, {"BLMOVE l l LEFT LEFT 0.01", whole}, {"EVAL return(redis.call('rpoplpush','l','l')) 0", whole},
		{"XADD s 1-1 f " + value, "$3|1-1"}, {"XRANGE s - +", "*1|*2|$3|1-1|*2|$1|f|" + whole},
	} {
		exhaust()
		c.nc.SetDeadline(time.Now().Add(time.Minute))
		// The start of the next command must not keep the large buffer.
		go c.nc.Write(append(encodeCommand(strings.Fields(step[0])...), "PI"...))
		waitFor(t, short(step[0])+" to wait", waits)
		small.want("SET small v", "+OK")
		other.Release(2 << 20)
		c.wantLarge(short(step[0]), c.reply(), step[1])
		exhaust()
		other.Release(2 << 20)
		c.raw("NG\r\n")
		c.wantLarge("PING", c.reply(), "+PONG")
	}

	t.Log("an element is pushed back if its client leaves while it waits")
	exhaust()
	c.send("BLPOP", "l", "0")
	waitFor(t, "the pop to wait", func() bool { return waits() && s.blocked.Load() == 1 })
	c.nc.Close()
	waitFor(t, "the client to leave", func() bool { return s.blocked.Load() == 0 })
	other.Release(2 << 20)
	small.wantLarge("BLPOP", small.do("BLPOP", "l", "0"), "*2|$1|l|"+whole)
}

func TestIdleTransactionCannotKeepTheBudget(t *testing.T) {
	s, addr := start(t, Options{Limits: Limits{MemoryBytes: 1 << 20, LargeBytes: 1, CommandTimeout: time.Second}})
	idle, c := dial(t, addr), dial(t, addr)
	value := strings.Repeat("v", 600<<10)
	idle.pipeline([2]string{"MULTI", "+OK"}, [2]string{"ECHO " + value, "+QUEUED"})
	c.pipeline([2]string{"PUBLISH c " + value, ":0"})
	idle.closed("")
	waitFor(t, "the memory to be given back", func() bool { return s.bufferBytes() < 64<<10 })
}

func TestIdleTransactionWithinTheBudgetIsNamedAndEnds(t *testing.T) {
	s, addr := start(t, Options{Limits: Limits{MemoryBytes: 1 << 20, LargeBytes: 8 << 20, CommandTimeout: 2 * time.Second}})
	idle := dial(t, addr)
	idle.pipeline([2]string{"MULTI", "+OK"}, [2]string{"ECHO " + strings.Repeat("v", 600<<10), "+QUEUED"})
	// The largest account waits itself, behind a small overdrawn one.
	waiter := s.large.NewAccount("waiter")
	waitFor(t, "the read buffer to be released", func() bool { used, _ := s.large.Usage(); return used < 1<<20 })
	used, _ := s.large.Usage()
	waiter.Charge(s.large.Limit() - used)
	s.large.NewAccount("overdrawn").Acquire(t.Context(), 1)
	go waiter.Acquire(t.Context(), 1)
	waitFor(t, "the client to be named", func() bool {
		_, holder := s.large.Contention()
		return holder == "Valkey client "+idle.nc.LocalAddr().String()
	})
	idle.closed("")
	waitFor(t, "the wait to end", func() bool { waited, _ := s.large.Contention(); return waited == 0 })
}

func TestLargeRepliesOfKeysAndOfAnUpstreamWaitForTheBudget(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	for _, o := range []Options{{Backend: nodetest.Start(t, 1)[0]}, {Upstream: Target(redistest.Start(t).Addr())}} {
		s, addr := start(t, o)
		c, other := dial(t, addr), s.large.NewAccount("test")
		c.wantScript(`for i=1,600 do redis.call('set',i..string.rep('k',8000),1) end`, "$-1")
		other.Acquire(t.Context(), s.large.Limit()+1)
		s.large.NewAccount("test").Charge(s.large.Limit())
		c.send("KEYS", "*")
		waitFor(t, "the reply to wait", func() bool { _, waiting := s.large.Usage(); return waiting == 1 })
		other.Release(s.large.Limit() + 1)
		if got := c.reply(); !strings.HasPrefix(got, "*600|") {
			t.Errorf("KEYS: %s", short(got))
		}
		waitFor(t, "the budget to be given back", func() bool { used, _ := s.large.Usage(); return used == s.large.Limit() })
	}
}

func TestClientMayWriteAWholePipelineBeforeItReads(t *testing.T) {
	testenv.Integration(t)
	s, addr := nodeServer(t)
	c, value := dial(t, addr), strings.Repeat("v", 12<<20) // more than the socket's buffers
	c.check([][2]string{{"SET k " + value, "+OK"}, {"XADD s 1-1 f " + value, "$3|1-1"}})
	for _, second := range []string{"GET small", "GET k", "XRANGE s - +", incrScript} {
		c := dial(t, addr)
		c.raw("GET k\r\n")
		c.send(strings.Fields(second)...)
		const sets = 8
		for range sets {
			c.send("SET", "other", value[:3<<20])
		}
		for range 2 + sets {
			if got := c.reply(); got[0] == '-' {
				t.Fatalf("with %s: %s", second, got)
			}
		}
		waitFor(t, "the budget to be given back", func() bool { used, _ := s.large.Usage(); return used == 0 })
	}
}

func TestSlowReadersStallNoLargeRead(t *testing.T) {
	testenv.Integration(t)
	s, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], Limits: Limits{LargeBytes: 16 << 20, WriteTimeout: time.Hour}})
	slow, c, value := dial(t, addr), dial(t, addr), strings.Repeat("v", 20<<20)
	c.check([][2]string{{"SET huge " + value, "+OK"}, {"SET k " + value[:9<<20], "+OK"}})
	slow.send("GET", "huge")
	slow.r.Peek(1)
	c.wantLarge("beside a slow reader", c.do("GET", "k"), bulkReply(value[:9<<20]))
	subscriber := dial(t, addr)
	subscriber.do("SUBSCRIBE", "news")
	c.wantLarge("PUBLISH", c.do("PUBLISH", "news", value), ":1")
	c.wantLarge("above the budget, beside two slow readers", c.do("GET", "huge"), bulkReply(value))
	subscriber.reply()
	slow.wantLarge("the slow reader", slow.reply(), bulkReply(value))
	waitFor(t, "the budget to be given back", func() bool { used, _ := s.large.Usage(); return used == 0 })
}
