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
	"xrange":   Reads | ReadsEntries | Scriptable,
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
		if step.Wait && s.InFlight {
			plan += "|"
		}
		if plan += string("RSTP"[step.Route]); step.Sync {
			plan += "!"
		}
		s.InFlight = !step.Sync && (step.Route != Read || s.InFlight && !step.Wait)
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
		{"xadd xrange xadd set", "SSS|S", ""},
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
