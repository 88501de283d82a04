package proto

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
func (c *Lose) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Lose) layout(f coder) coder { return f.uvarint(&c.Topic).messageIDs(&c.IDs) }
