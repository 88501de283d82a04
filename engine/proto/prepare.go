package proto

// CmdPrepare is the kind of Prepare.
const CmdPrepare Kind = 62

// Prepare has every replica do one step of the work that a keyed group's index needs before a receive.
// That changes no replicated state.
type Prepare struct {
	Topic, Group, Deployment string
	// Keys is the number of keys to find at the front of the delivery order, or 0 for a receive by ID.
	Keys uint64
	// Restore instead begins the return of all set-aside messages, which XREADGROUP would have to finish in one step.
	Restore bool
}

// Kind implements Command.
func (c *Prepare) Kind() Kind { return CmdPrepare }

// AppendTo implements Command.
func (c *Prepare) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Prepare) layout(f coder) coder {
	f = f.text(&c.Topic, &c.Group, &c.Deployment).uvarint(&c.Keys)
	if c.Restore || f.decoding && len(f.b) > 0 {
		f = f.flags(&c.Restore)
		return f.require(c.Restore)
	}
	return f
}
