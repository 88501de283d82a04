package proposal

import (
	"bytes"
	"unsafe"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/internal/proposal/longpoll"
)

// takePolls appends the long polls that an entry's publishes can serve, and those that can use the room which its acknowledgements and
// releases make in their groups.
func (c *batcher) takePolls(ops, woken []*command.Op) (_ []*command.Op, err error) {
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
	var last *command.Op
	for _, o := range ops {
		if o.Kind != proto.CmdSettle || last != nil && bytes.Equal(o.Group, last.Group) && bytes.Equal(o.Topic, last.Topic) {
			continue
		}
		last = o
		if woken, budget, err = c.polls.TakeForSettle(c.env.eng, borrow(o.Topic), borrow(o.Group), c.env.stamp(), budget, woken); err != nil {
			break
		}
	}
	return woken, err
}

func borrow(name []byte) string { return unsafe.String(unsafe.SliceData(name), len(name)) }
