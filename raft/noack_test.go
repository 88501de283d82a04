package raft

import (
	"fmt"
	"os"
	"testing"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/testenv"
)

func TestReadWithoutAcknowledgementSkipsNoUnreadableEntry(t *testing.T) {
	testenv.Integration(t)
	read := &engine.StreamReadGroup{Group: "g", Consumer: "c", NoAck: true, Streams: []engine.StreamPosition{{Key: "t", New: true}}}
	for name, k := range map[string]struct {
		command engine.Command
		drops   bool
		// The pack of the message hidden is missing, which leaves readable entries.
		hidden, readable int
	}{
		"small entries":    {read, false, 1, 6},
		"parts":            {read, false, 24, 18},
		"dropAcknowledged": {read, true, 1, 6},
		"in a transaction": {&engine.Exec{Ops: []engine.ExecOp{{Command: read}}}, false, 1, 0},
		"both":             {&engine.Exec{Ops: []engine.ExecOp{{Command: read}}}, true, 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			c := newScrubbed(t, true)
			for _, cmd := range []engine.Command{
				&engine.GroupSet{Topic: "t", Group: "g", Create: true, Start: engine.Start{Kind: engine.StartBeginning}},
				&engine.TopicSet{Topic: "t", Settings: &engine.TopicSettings{DropAcknowledged: k.drops}},
			} {
				must(t, c.node(c.leader()), Proposal{Command: cmd.AppendTo(nil)})
			}
			c.discardLogs()
			var file string
			c.restart(func() {
				for _, name := range founders {
					file = c.damage(name, k.hidden, "none")
					os.Rename(file, file+".away")
				}
			})
			got := 0
			for _, n := range c.all() {
				r, _ := n.Propose(testContext(t), Proposal{Command: k.command.AppendTo(nil)})
				got += r.Given()
			}
			os.Rename(file+".away", file)
			n := c.node(c.leader())
			rest := must(t, n, Proposal{Command: k.command.AppendTo(nil)}).Result
			if rest.Stream != nil && rest.Stream.Exec != nil {
				rest = rest.Stream.Exec[0].Result
			}
			a, err := n.Query(testContext(t), engine.Query{Kind: engine.QueryGroup, Topic: "t", Group: "g"})
			if err != nil || got < k.readable || got == 25 || got+rest.Given() != 25 || a.Groups[0].Unsettled != 0 {
				t.Fatal(fmt.Sprintf("%d entries, then %d: %+v", got, rest.Given(), a.Groups), err)
			}
		})
	}
}
