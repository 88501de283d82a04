package queue

import (
	"maps"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

func browse(sh *shard.Shard, r query.Browse, now int64) (p messagePage, _ error) {
	t, g, err := findGroup(sh, r.Topic, r.Group)
	if t == nil || g == nil && r.Group != "" {
		return p, err
	}
	keptUntil, end := retained(t, &r, now)
	kept := slices.Sorted(maps.Keys(keptUntil))
	live, at, err := sh.Topics.FirstLive(t, nil, r.From, now, false)
	for looks := proto.BrowseScanMax; err == nil; looks-- {
		off := end
		if live != nil {
			off = min(off, live.Base+uint64(at))
		}
		if len(kept) > 0 && kept[0] <= off {
			off, kept = kept[0], kept[1:]
		}
		if off == order.Endless {
			break
		}
		if off == end || len(p.Messages) == pageSize(r.Max) || looks == 0 {
			p.Next, p.More = off, true
			break
		}
		var b *block.Block
		var i uint32
		expired := live == nil || off < live.Base+uint64(at)
		if expired {
			b, i, err = sh.Topics.BlockAt(t, nil, off)
		} else {
			b, i = live, at
			live, at, err = sh.Topics.FirstLive(t, live, off+1, now, false)
		}
		if err == nil && matchesMetadata(&r.Filter, g, b, i, now) {
			d := sh.Groups.DeliveryAt(t, nil, b, i)
			if expired {
				d.ExpiresAt = sh.Store.WallAt(keptUntil[off])
			}
			p.Messages, p.sizes = append(p.Messages, d), append(p.sizes, b.SizeOf(i))
		}
	}
	return p, err
}

// retainedScanMin is the least number of dead letters that a page examines in a group.
const retainedScanMin = 256

// retained returns the expiry times, by offset, of the dead letters that are kept beyond their retention. They are complete below end.
func retained(t *topic.Topic, r *query.Browse, now int64) (until map[uint64]int64, end uint64) {
	until, end = map[uint64]int64{}, order.Endless
	wanted := func(kind life.Kind) bool {
		return r.Filter.State == proto.StateAny || (kind == life.KindDeadLetter) == (r.Filter.State == proto.StateParked)
	}
	for name, g := range group.Of(t).ByName {
		if r.Group != "" && name != r.Group || len(g.Unacked.Retained()) == 0 && !g.DeadLetters.MayRetain() {
			continue
		}
		left := max(pageSize(r.Max), retainedScanMin)
		end = min(end, g.At(now).EachRetained(r.From, wanted, func(off uint64, l *life.Message) bool {
			until[off] = max(until[off], l.Expiry())
			left--
			return left >= 0
		}))
	}
	return until, end
}
