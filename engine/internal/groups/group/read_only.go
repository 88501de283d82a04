package group

import (
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// Other packages read the state through these methods, and change it only through transitions.

// State returns the state as of the last Group.Fold.
func (l *Lease) State() State { return l.state }

// DeliveredAt returns the cluster time of the last delivery.
func (l *Lease) DeliveredAt() int64 { return l.deliveredAt }

// Deadline returns when the lease ends, the retry is due, or the message became a dead letter.
func (l *Lease) Deadline() int64 { return l.deadline }

// Expiry returns the cluster time at which the message expires.
func (l *Lease) Expiry() int64 { return l.expiry }

// StreamID returns the message's stream ID.
func (l *Lease) StreamID() proto.StreamID { return l.streamID }

// Dep returns the hash of the message's deployment, or 0.
func (l *Lease) Dep() uint64 { return l.dep }

// Epoch returns the number that a receipt for the latest delivery carries.
func (l *Lease) Epoch() uint64 { return l.epoch }

// Count returns the number of deliveries.
func (l *Lease) Count() uint32 { return l.count }

// Exempt returns how many deliveries do not count against MaxDeliveries.
func (l *Lease) Exempt() uint32 { return l.exempt }

// Handoffs returns how many deliveries were given back without failing.
func (l *Lease) Handoffs() uint16 { return l.handoffs & (1<<expiredShift - 1) }

// Consumer returns the number of the owner, or 0 for the HTTP protocol.
func (l *Lease) Consumer() uint32 { return l.consumer }

// Claims counts this message and those coalesced into it, or is 0 without a concurrency key.
func (l *Lease) Claims() uint16 { return l.claims }

// Coalesced reports whether the message waits to be acknowledged with another of its key.
func (l *Lease) Coalesced() bool { return l.coalesced }

// Routed reports whether a receive by ID may take over the lease.
func (l *Lease) Routed() bool { return l.routed }

// Retained reports whether the message outlives its retention as a dead letter.
func (l *Lease) Retained() bool { return l.retained }

// Reason returns why the message became a dead letter.
func (l *Lease) Reason() proto.ParkReason { return l.reason }

// Next returns the cursor: the first offset that the group has not examined.
func (g *Group) Next() uint64 { return g.next }

// LastID returns the stream ID of the last message that the cursor has passed.
func (g *Group) LastID() proto.StreamID { return g.lastID }

// BlockHint returns the block that the cursor was last in, or nil.
func (g *Group) BlockHint() *block.Block { return g.blockHint }

// LookAheadEnd returns the offset up to which a keyed group considers messages.
func (g *Group) LookAheadEnd() uint64 { return g.lookAheadEnd }

// KeyIndex returns the index by message key, or nil.
func (g *Group) KeyIndex() KeyIndex { return g.keyIndex }

// Tracked counts the messages that have a Lease, in any state.
func (g *Group) Tracked() int { return g.tracked }

// Inflight counts the leases that had not ended at the last Fold.
func (g *Group) Inflight() int { return g.inflight }

// DeadLetters counts the dead letters as of the last Fold.
func (g *Group) DeadLetters() int { return g.deadLetters }

// Ahead counts the tracked messages that no cursor has passed.
func (g *Group) Ahead() int { return g.ahead }

// AckedAhead counts those of them that are finished.
func (g *Group) AckedAhead() int { return g.ackedAhead }

// Behind counts the formerly excluded deployments with undelivered messages below the cursor.
func (g *Group) Behind() int { return g.behind }

// Delivered counts all deliveries.
func (g *Group) Delivered() uint64 { return g.delivered }

// Redelivered counts the deliveries that were not a message's first.
func (g *Group) Redelivered() uint64 { return g.redelivered }

// Acked counts the acknowledgements.
func (g *Group) Acked() uint64 { return g.acked }

// EntriesRead returns the counter of XINFO GROUPS, or -1 if it is unknown.
func (g *Group) EntriesRead() int64 { return g.entriesRead }

// Version returns a number that rises with every command on the group.
func (g *Group) Version() uint64 { return g.version }

// Dirty reports whether the group has changed since it was saved.
func (g *Group) Dirty() bool { return g.dirty }

// HasWaiters reports whether a long poll has waited for the group on this node.
func (g *Group) HasWaiters() bool { return g.hasWaiters }

// Pending counts the entries that the consumer owns.
func (c *Consumer) Pending() int { return c.pending }

// FewestDeliveries returns the lowest limit on deliveries that applies to some of the group's messages, or 0 for none.
func (g *Group) FewestDeliveries() uint32 { return g.policies.fewest }
