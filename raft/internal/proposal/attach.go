package proposal

import (
	"bytes"
	"unsafe"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/contract/trait"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/internal/proposal/longpoll"
)

// takeForPublishes appends the long polls that an entry's publishes can serve.
func (c *batcher) takeForPublishes(ops, woken []*command.Op) []*command.Op {
	for _, o := range ops {
		if o.Is(trait.Appends) {
			c.published[borrow(o.Topic)] += o.Messages
		}
	}
	budget := longpoll.AttachedBytesMax
	for _, o := range ops {
		if messages, ok := c.published[borrow(o.Topic)]; ok {
			delete(c.published, borrow(o.Topic))
			woken, budget = c.polls.TakeForPublish(borrow(o.Topic), messages, budget, woken)
		}
	}
	return woken
}

// takeForSettles appends the long polls that can use the room which an entry's acknowledgements and releases make in their groups.
func (c *batcher) takeForSettles(ops, woken []*command.Op) (_ []*command.Op, err error) {
	var last *command.Op
	for _, o := range ops {
		if o.Kind != engine.CmdSettle || last != nil && bytes.Equal(o.Group, last.Group) && bytes.Equal(o.Topic, last.Topic) {
			continue
		}
		last = o
		if woken, err = c.polls.TakeForSettle(c.env.eng, borrow(o.Topic), borrow(o.Group), c.env.stamp(), woken); err != nil {
			break
		}
	}
	return woken, err
}

func borrow(name []byte) string { return unsafe.String(unsafe.SliceData(name), len(name)) }
