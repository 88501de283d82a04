package compat

import (
	"time"

	"tercet.dev/tercet/compat/internal/conn/staging"
	"tercet.dev/tercet/compat/internal/link"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// waitsAlone reports whether a command is the connection's only one, and may have to wait for the steps of a large group. It is then
// sent outside the pipeline, whose commands the leader never holds back.
func (c *conn) waitsAlone(cmd proto.Command) bool {
	if cmd == nil || !cmd.Kind().Is(trait.Waits) || c.r.Buffered() > 0 || c.replies.InFlight() {
		return false
	}
	if c.s.keys == nil {
		return false
	}
	use, _ := proto.UseOf(cmd)
	return use.Traits.Has(trait.Waits) && use.AnyTopic(c.s.keys.LargeTopics().Contains)
}

// nextAfterSteps is wait.next for XREADGROUP, which a leader keeps beyond its timeout while its group has steps left.
func (b *wait) nextAfterSteps() ending {
	s := b.c.s
	for late := time.Duration(0); late < s.limits.RequestTimeout; late += leaderGrace {
		if ended := b.next(); ended != timedOut || closed(s.draining) || s.backend.Status().Leader == "" {
			return ended
		}
		b.time = time.After(leaderGrace)
	}
	return unfinished
}

// proposeSteps returns conn.propose for a command that takes several steps.
func (c *conn) proposeSteps() func([]byte, *staging.Uploads) (raft.Reply, error) {
	tag := c.link.Tag()
	return func(cmd []byte, staged *staging.Uploads) (raft.Reply, error) {
		reply, err := c.proposeTagged(cmd, staged, tag)
		tag = link.Follow(tag, proto.TagContinue)
		return reply, err
	}
}

// deleteConsumerInSteps runs XGROUP DELCONSUMER as several commands, and adds up their counts.
func deleteConsumerInSteps(cmd proto.StreamGroup, propose func([]byte, *staging.Uploads) (raft.Reply, error)) (proto.Result, error) {
	cmd.OneStep = true
	for dropped := int64(0); ; {
		r, err := propose(cmd.AppendTo(nil), nil)
		switch {
		case dropped > 0 && (err != nil || r.Code != errs.OK): // it must not say that nothing has happened
			return proto.Result{}, errs.Of(errs.OutcomeUnknown)
		case err != nil || r.Next == 0:
			r.Count += dropped
			return r.Result, err
		}
		dropped += r.Count
	}
}
