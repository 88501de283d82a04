package network

import (
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/internal/cell/route"
)

// Every engine is shard 0, so a cluster can become a cell without changing what it has stored. The functions here put the cell's number
// into the IDs, receipts, offsets and upload IDs that leave a cell, and take it out of those that enter one.

func qualifyResult(cell route.Cell, r *proto.Result) {
	if cell == route.Root {
		return
	}
	r.Published.Shard = cell
	r.Deliveries = qualifyDeliveries(cell, r.Deliveries)
	if r.Original != (proto.MessageID{}) {
		r.Original.Shard = cell
	}
	if r.Upload != 0 {
		r.Upload = route.Qualify(cell, r.Upload)
	}
	if r.Next != 0 {
		r.Next = route.Qualify(cell, r.Next)
	}
}

// qualifyDeliveries returns a copy, because a client session may share the slice.
func qualifyDeliveries(cell route.Cell, ds []proto.Delivery) []proto.Delivery {
	ds = slices.Clone(ds)
	for i := range ds {
		QualifyDelivery(cell, &ds[i])
	}
	return ds
}

// QualifyDelivery puts a cell's number into a delivery.
func QualifyDelivery(cell route.Cell, d *proto.Delivery) {
	d.ID.Shard, d.Receipt.Shard, d.Receipt.Offset = cell, cell, route.Qualify(cell, d.Receipt.Offset)
}

// QualifyAnswer puts a cell's number into the answer to a query of that kind.
func QualifyAnswer(cell route.Cell, kind proto.QueryKind, a *proto.Answer) {
	if cell == route.Root {
		return
	}
	a.Messages = qualifyDeliveries(cell, a.Messages)
	for i := range a.Parked {
		QualifyDelivery(cell, &a.Parked[i].Delivery)
	}
	for i := range a.Keys {
		a.Keys[i].ID.Shard = cell
	}
	if a.Timeline != nil {
		QualifyDelivery(cell, &a.Timeline.Message)
		if a.Timeline.State == proto.StateReplaced {
			a.Timeline.ReplacedBy.Shard = cell
		}
	}
	if a.Refusal != nil {
		qualifyResult(cell, a.Refusal)
	}
	if a.Next != 0 && (kind == proto.QueryBrowse || kind == proto.QueryParked || kind == proto.QueryDelayedOf || kind == proto.QueryOverlap) {
		a.Next = route.Qualify(cell, a.Next)
	}
}

// LocalID returns a message ID as its cell's engine knows it.
func LocalID(id proto.MessageID) proto.MessageID {
	id.Shard = 0
	return id
}

// LocalReceipt returns a receipt as its cell's engine knows it.
func LocalReceipt(r proto.Receipt) proto.Receipt {
	_, r.Offset = route.Split(r.Offset)
	r.Shard = 0
	return r
}
