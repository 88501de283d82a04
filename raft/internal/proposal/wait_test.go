package proposal

import (
	"testing"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

func TestRefusedWaitLeavesNothingQueued(t *testing.T) {
	g := newGroup(t, func(env *Env) { env.RefuseWait = func(int) *errs.Error { return errs.Of(errs.MemoryLimit) } })
	for _, s := range []*Session{g.local, g.remote} {
		<-g.submit(s, Proposal{Command: publishCommand("t", "x")})
		if r := <-g.submit(s, Proposal{Command: receiveCommand("t", "g", 1), Wait: time.Minute}); len(r.Deliveries) != 1 {
			t.Errorf("a long poll that need not wait got %+v", r)
		}
		<-g.submit(s, Proposal{Command: receiveCommand("t", "g", 1)})
		out := g.bring(s, g.receiveOp(s, "g", 1, time.Minute))
		if out.Kind != command.Refused || out.Err.Code != errs.MemoryLimit || g.leader.Parked() != 0 {
			t.Errorf("a long poll that must wait got %+v, and %d wait", out, g.leader.Parked())
		}
	}
}
