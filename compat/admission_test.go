package compat

import (
	"testing"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/raft/access/need"
)

func TestEveryCommandSaysWhetherItNeedsTheLeader(t *testing.T) {
	for _, parent := range command.Specs() {
		for _, spec := range append([]*command.Spec{parent}, parent.Subcommands...) {
			switch h := handlers[spec.ID]; {
			case h.local == nil && h.build == nil:
			case h.needs == 0:
				t.Errorf("the row of %s lacks the column needs", spec.Name)
			case h.needs != need.Leader && (spec.Is(command.Write) || isEval(spec) || h.call != nil && h.call.Writes()):
				t.Errorf("%s can write, so it needs the leader", spec.Name)
			}
		}
	}
}
