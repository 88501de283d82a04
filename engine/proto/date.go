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

// DateSkewMax is how many milliseconds a clock may differ from the agreed date before it is ignored.
const DateSkewMax = 1000

// Date is the time of the applied state, in milliseconds. See "The date" in raft/DESIGN.md.
type Date struct {
	// Cluster and Wall are the timestamps of the last entry.
	Cluster, Wall int64
	// Offset is the agreed date minus cluster time.
	Offset int64
	// Agreed is set if Offset overrides a node's own clock. That needs feature level 6 and a second member.
	Agreed bool
	// SetBack is how far Offset is below its highest value since the last reset.
	SetBack int64
	// Reached is the earliest date after the last reset's that the cluster had already been at, or 0 if there was no reset.
	Reached int64
}
