package proto

import "encoding/binary"

// CmdLose is the kind of Lose.
const CmdLose Kind = 56

// Lose removes messages whose payloads are damaged on every node, and counts them as LostDamaged. It needs feature level 4.
type Lose struct {
	// Topic is the topic's incarnation.
	Topic uint64
	IDs   []MessageID
}

// Kind implements Command.
func (c *Lose) Kind() Kind { return CmdLose }

// AppendTo implements Command.
func (c *Lose) AppendTo(b []byte) []byte {
	b = binary.AppendUvarint(append(b, byte(CmdLose), commandVersion), c.Topic)
	b = binary.AppendUvarint(b, uint64(len(c.IDs)))
	for _, id := range c.IDs {
		b = AppendMessageID(b, id)
	}
	return b
}

func decodeLose(r *Reader) Command {
	c := &Lose{Topic: r.Uvarint()}
	for range r.Count(4) {
		c.IDs = append(c.IDs, r.MessageID())
	}
	return c
}
