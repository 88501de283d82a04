package kv

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/limits"
)

// internal runs a command that declares no keys.
func (m *memory) internal(words ...string) Value {
	m.tb.Helper()
	var args [][]byte
	for _, word := range words {
		args = append(args, []byte(word))
	}
	reply, err := m.Run(Lookup(args[0]), args)
	if err != nil {
		m.tb.Fatalf("%.40q: %v", words, err)
	}
	return reply
}

func ticket(slot uint32, sequence uint64) string { return string(Ticket{slot, sequence}.AppendTo(nil)) }

func (m *memory) holdPop(ticket, pop string) Value {
	return m.internal(append([]string{HoldPop, "h", ticket, "\x01\x01"}, strings.Fields(pop)...)...)
}

// giveBack returns a hold, and the number of commands that it took.
func (m *memory) giveBack(ticket string) (steps int) {
	for steps = 1; m.internal(HoldReturn, "h", "0", ticket).Items[0].Int == 0; {
		steps++
	}
	return steps
}

// wantNoHolds checks that forgetting the holder leaves none of the rows of held pops.
func (m *memory) wantNoHolds() {
	m.tb.Helper()
	m.internal(HoldForget, "h", show(m.internal(HoldList).Items[0].Items[1]))
	m.rows.Changes(func(key string, _ []byte) bool {
		if key[0] == rowHeld || key[0] < Databases && key[2] == rowHeld {
			m.tb.Errorf("the row %q is left", key)
		}
		return true
	})
}

func TestEveryPopReturns(t *testing.T) {
	covered := map[string]bool{}
	for _, x := range []struct{ fill, read, pops string }{
		{"rpush k a b c", "lrange k 0 -1", "lpop k,rpop k,lpop k 2,rpop k 9,blpop no k 0,brpop k 0,lmpop 2 no k LEFT count 2,blmpop 0 1 k right count 2"},
		{"zadd k -inf a 0.1 b 1e300 c", "zrange k 0 -1 withscores", "zpopmin k,zpopmax k 9,bzpopmin no k 0,bzpopmax k 0,zmpop 1 k min count 2,bzmpop 0 1 k max"},
		{"sadd k 1 2 3", "smembers k", "spop k,spop k 2,spop k 9"},
	} {
		for pop := range strings.SplitSeq(x.pops, ",") {
			m, plain := newMemory(t), newMemory(t)
			m.DB, covered[strings.Fields(pop)[0]] = 3, true
			for _, m := range []*memory{m, plain} {
				m.want(x.fill, "3")
				m.want("pexpire k 500", "1")
			}
			before := show(m.do(strings.Fields(x.read)...))
			plain.want(pop, show(m.holdPop(ticket(0, 1), pop)))
			for range 2 {
				m.DB = 0
				m.giveBack(ticket(0, 1))
			}
			m.DB = 3
			m.want(x.read, before)
			m.want("pttl k", "500")
			m.wantNoHolds()
		}
	}
	for _, c := range Commands() {
		if pops := strings.Contains(c.Name, "pop") && !strings.Contains(c.Name, "push"); c.Pops() != pops || covered[c.Name] != pops {
			t.Errorf("%s is not covered", c.Name)
		}
	}
}

func TestWhatEndsAHold(t *testing.T) {
	run := func(commands string) func(*memory) {
		return func(m *memory) {
			for command := range strings.SplitSeq(commands, ",") {
				m.internal(strings.Fields(command)...)
			}
		}
	}
	for name, x := range map[string]struct {
		between func(*memory)
		want    string
	}{
		"confirmation":          {func(m *memory) { m.internal(HoldConfirm, "h", ticket(0, 5)) }, "[]"},
		"an older confirmation": {func(m *memory) { m.internal(HoldConfirm, "h", ticket(0, 4)) }, "[a]"},
		"an empty pop":          {func(m *memory) { m.holdPop(ticket(0, 6), "lpop k") }, "[a]"},
		"expiry":                {func(m *memory) { m.Now += 500 }, "[]"},
		"del":                   {run("del k"), "[]"},
		"unlink":                {run("rpush k b,unlink k,rpush k c"), "[c]"},
		"expire":                {run("rpush k b,expire k 0"), "[]"},
		"flushdb":               {run("flushdb"), "[]"},
		"flushall":              {run("set other 1,flushall"), "[]"},
		"other pops":            {run("rpush k b,lpop k,del other,rpush k c"), "[a c]"},
		"another type":          {run("set k text"), errWrongType},
		"another database":      {func(m *memory) { m.DB = 1; run("del k,flushdb")(m); m.DB = 0 }, "[a]"},
		"the slot's next pop": {func(m *memory) {
			m.do("rpush", "k", "b")
			m.holdPop(ticket(0, 6), "lpop k")
			m.giveBack(ticket(0, 6))
		}, "[b]"},
		"a hold after del": {func(m *memory) {
			run("del k,rpush k b")(m)
			m.holdPop(ticket(1, 6), "lpop k")
			m.giveBack(ticket(0, 5))
			m.giveBack(ticket(1, 6))
		}, "[b]"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMemory(t)
			run("rpush k a,pexpire k 500")(m)
			m.holdPop(ticket(0, 5), "lpop k")
			m.want("dbsize", "0")
			x.between(m)
			m.giveBack(ticket(0, 5))
			m.want("lrange k 0 -1", x.want)
			m.wantNoHolds()
		})
	}
}

func TestReturnFencesALatePop(t *testing.T) {
	m := newMemory(t)
	m.want("rpush k a", "1")
	m.giveBack(ticket(0, 1))
	m.holdPop(ticket(0, 1), "lpop k")
	m.want("llen k", "1")
}

func TestReturnSparesAnActiveHolder(t *testing.T) {
	m := newMemory(t)
	m.want("rpush k a", "1")
	m.holdPop(ticket(0, 1), "lpop k")
	m.internal(HoldConfirm, "h", "")
	m.internal(HoldForget, "h", "2")
	for beat, want := range []string{"0", "1"} {
		m.internal(HoldReturn, "h", strconv.Itoa(beat+1), ticket(0, 1))
		m.want("llen k", want)
	}
}

func TestLargeHoldReturnsInSteps(t *testing.T) {
	m := newMemory(t)
	m.Room = 64 << 20
	m.fill("rpush", "k", 50_000, func(i int) []string { return []string{fmt.Sprintf("%0100d", i)} })
	before := show(m.do("lrange", "k", "0", "-1"))
	m.holdPop(ticket(0, 1), "rpop k 49999")
	m.Budget = &Budget{Command: limits.StepWorkMax}
	if steps := m.giveBack(ticket(0, 1)); steps < 5 || m.Budget.Total/steps > 2*returnWork {
		t.Errorf("%d steps did %d work", steps, m.Budget.Total)
	}
	m.Budget = nil
	m.want("lrange k 0 -1", before)

	m.do("rpush", "big", strings.Repeat("x", 2*limits.StepWorkMax))
	m.holdPop(ticket(0, 2), "rpop big")
	m.Budget = &Budget{Command: limits.StepWorkMax}
	writes := m.rows.writes
	m.internal(HoldReturn, "h", "0", ticket(0, 2))
	if !m.Budget.Exceeded || m.rows.writes != writes {
		t.Error("an element above the budget was not left to a transaction")
	}
	m.Budget = nil
	m.giveBack(ticket(0, 2))
	m.want("llen big", "1")
	m.wantNoHolds()
}
