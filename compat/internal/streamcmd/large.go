package streamcmd

import (
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/contract/large"
)

// MayWait reports whether a command should be sent on its own because of a large group. The leader can then let it wait for the
// group's steps, which it cannot do with a pipelined command. last says that no command follows it yet.
//
// A group can become busy while the command is on its way. The last command of a pipeline allows for that, at the cost of one commit.
func MayWait(topics large.Topics, op *operation.Op, last bool) bool {
	var traits large.Traits
	switch c := op.Command.(type) {
	case *engine.StreamAdd:
		return c.Trim.By != engine.TrimNone && topics[c.Key]&large.Busy != 0
	case *engine.StreamAck:
		return topics[c.Key]&large.Busy != 0
	case *engine.StreamDelete:
		return topics[c.Key]&large.Busy != 0
	case *engine.StreamTrim:
		return topics[c.Key]&large.Busy != 0
	case *engine.StreamGroup:
		return topics[c.Key]&(large.Busy|large.Unacked) != 0
	case *engine.GroupSet:
		return topics[c.Topic]&(large.Busy|large.Unacked) != 0
	case *engine.StreamReadGroup:
		for _, s := range c.Streams {
			traits |= topics[s.Key]
		}
	case *engine.StreamClaim:
		traits = topics[c.Key]
	case *engine.StreamAutoClaim:
		traits = topics[c.Key]
	case *engine.StreamNack:
		traits = topics[c.Key]
	case *engine.Parked:
		traits = topics[c.Topic]
	}
	return traits&large.Busy != 0 || last && traits&large.Unacked != 0
}
