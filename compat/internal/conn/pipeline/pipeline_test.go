package pipeline

import (
	"cmp"
	"strings"
	"testing"
)

var commands = map[string]Effects{
	"get":      Reads | ReadsValues | Scriptable,
	"stale":    Reads | ReadsValues | Scriptable | Stale,
	"hgetall":  Reads | ReadsValues | Unbounded | Scriptable,
	"huge":     Reads | ReadsValues | Unbounded | Scriptable,
	"xrange":   Reads | Unbounded | Scriptable,
	"set":      Writes | RemovesEntries | Scriptable,
	"del":      Writes | RemovesEntries | RemovesValues | Scriptable,
	"xadd":     Writes | Scriptable,
	"conflict": Writes | Scriptable,
	"trim":     Writes | Heavy,
	"poll":     Writes | Polls,
	"blpop":    Writes | Exclusive,
	"eval":     Writes | Script,
	"publish":  Publishes | Scriptable,
	"ping":     Exclusive,
}

// planAll plans one input on a connection where commands complete only when it waits. + joins the
// commands of a transaction. Each step is its route's initial, with | before it for Wait and ! after it for Sync.
func planAll(input string, runner bool) (plan string) {
	var o Order
	s, names := State{Runner: func() bool { return runner }}, strings.Fields(input)
	for i, name := range names {
		e := Scriptable
		for part := range strings.SplitSeq(name, "+") {
			e = e.Union(commands[part])
		}
		s.More, s.Conflict = i < len(names)-1, name == "conflict"
		step := o.Plan(e, s)
		if step.Before == Wait && s.InFlight {
			plan += "|"
		}
		plan += string("RSTP"[step.Route])
		if step.Sync {
			plan += "!"
		}
		s.InFlight = !step.Sync && (step.Route != Read || s.InFlight && step.Before != Wait)
		s.Open = s.InFlight && (step.Route == Transact || step.Route == Publish && s.Open)
		if step.Route == Read && name == "huge" {
			o.Replied(SmallBytes + 1)
		} else if step.Route == Read {
			o.Replied(SmallBytes)
		}
	}
	return plan
}

func TestPlan(t *testing.T) {
	logged := strings.Repeat("SS", LargeRepliesMax)
	for _, row := range []struct{ input, want, withoutRunner string }{
		{"get hgetall xrange get+get", "RRRR", ""},
		{"get set get xadd stale", "RSSSR", ""},
		{"xadd xrange xadd set", "S|RSS", ""},
		{"poll conflict trim", "S|S|S", ""},
		{"poll", "S!", ""},
		{"set blpop get", "S|S!R", ""},
		{"publish", "P!", ""},
		{"set publish set publish", "SPSP", ""},
		{"set eval set get publish set+del eval", "S|TTTPTT", "S|TSSP|S|T"},
		{"eval hgetall eval hgetall", "T|RTT", "T|RT|R"},
		{"eval eval+ping set+ping", "T|T!S!", ""},
		{"set get del get del get del", "SS|SS|TTT", "SS|SS|SS|S"},
		{"set hgetall set hgetall set hgetall", "S|RS|TTT", "S|RS|RS|R"},
		{"set huge set huge set", "S|RS|RS", ""},
		{"set+publish set+publish set+publish", "S!TT", "S!S!S!"},
		{strings.Repeat("set get ", LargeRepliesMax+3), logged + "S|RS|TTT", logged + "S|RSSSS"},
	} {
		if got := planAll(row.input, true); got != row.want {
			t.Errorf("%s: %s, want %s", row.input, got, row.want)
		}
		if got, want := planAll(row.input, false), cmp.Or(row.withoutRunner, row.want); got != want {
			t.Errorf("%s without a runner: %s, want %s", row.input, got, want)
		}
	}
}

func TestBarriers(t *testing.T) {
	for e, want := range map[Effects]Barrier{
		Reads | Collects: None, Reads: Answer, 0: Answer, Publishes: Answer, Writes: Send, Slow: Send, Ordered: Wait, Writes | Script: Wait,
	} {
		if got := new(Order).Plan(e, State{More: true}).Before; got != want {
			t.Errorf("effects %b: barrier %d, want %d", e, got, want)
		}
	}
}

func TestRepeats(t *testing.T) {
	var r Repeats
	r.Write()
	first, second := r.Read(), r.Read()
	if !r.Repeated(first) || r.Answered(second) || !r.Repeated(second) {
		t.Error("a read behind a repeated one must be repeated too")
	}
	first, second = r.Read(), r.Read()
	if !r.Answered(second) || r.Repeated(first) {
		t.Error("a read was repeated although a later one has its answer")
	}
	first = r.Read()
	r.Write()
	if r.Repeated(first) {
		t.Error("a read was repeated behind a later write")
	}
}
