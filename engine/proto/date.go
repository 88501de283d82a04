package proto

// CmdSetDate is the kind of SetDate.
const CmdSetDate Kind = 60

// SetDate records the date on which the voters' clocks agree. Only the leader proposes it.
type SetDate struct {
	// Offset is that date minus cluster time, in milliseconds.
	Offset int64
	// Outage says that cluster time has stood still, so an increase of the offset is downtime.
	// Otherwise the clocks have stepped.
	Outage bool
	// Reset lowers wall time to the date, from feature level 7.
	Reset bool
}

// Kind implements Command.
func (c *SetDate) Kind() Kind { return CmdSetDate }

// AppendTo implements Command.
func (c *SetDate) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *SetDate) layout(f coder) coder { return f.varint(&c.Offset).flags(&c.Outage, &c.Reset) }
