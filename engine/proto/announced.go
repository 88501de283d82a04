package proto

// CmdAnnounced is the kind of Announced.
const CmdAnnounced Kind = 63

// Announced records that the notices of some dead letters are published. It first applies the group's lease ends and
// expiries, so without receipts it only brings query.Unannounced up to date. It needs feature level 9.
type Announced struct {
	Topic, Group string
	// Receipts come from query.Unannounced. Each names one parking: after a redrive it matches nothing.
	Receipts []Receipt
}

// Kind implements Command.
func (c *Announced) Kind() Kind { return CmdAnnounced }

// AppendTo implements Command.
func (c *Announced) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Announced) layout(f coder) coder {
	return list(f.text(&c.Topic, &c.Group), &c.Receipts, 3, func(r *Receipt, f coder) coder {
		return f.uvarint(&r.Group, &r.Offset, &r.Epoch)
	})
}
