package queue

import (
	"maps"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// browseRequest lists stored messages, and the dead letters that have outlived theirs. The group is optional. It selects the dead
// letters, and the filter on states uses it.
type browseRequest struct {
	target
	filter *proto.MessageFilter
	from   uint64
	limit  int
}

func (r browseRequest) run(sh *shard.Shard, now int64) (p messagePage, _ error) {
	t, g, err := r.find(sh)
	if t == nil || g == nil && r.group != "" {
		return p, err
	}
	keptUntil, end, err := r.retained(sh, t, now)
	if err != nil {
		return p, err
	}
	kept := slices.Sorted(maps.Keys(keptUntil))
	live, at, err := sh.Topics.FirstLive(t, nil, r.from, now, false)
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
		if off == end || len(p.messages) == r.limit || looks == 0 {
			p.next, p.more = off, true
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
		if err == nil && matchesMetadata(r.filter, g, b, i, now) {
			d := sh.Groups.DeliveryAt(t, nil, b, i)
			if expired {
				d.ExpiresAt = sh.Store.WallAt(keptUntil[off])
			}
			p.messages, p.sizes = append(p.messages, d), append(p.sizes, b.SizeOf(i))
		}
	}
	return p, err
}

// retainedScanMin is the least number of dead letters that a page examines in a group.
const retainedScanMin = 256

// retained returns the expiry times, by offset, of the dead letters that are kept beyond their retention. They are complete below end.
func (r browseRequest) retained(sh *shard.Shard, t *topic.Topic, now int64) (until map[uint64]int64, end uint64, _ error) {
	until, end = map[uint64]int64{}, order.Endless
	if r.filter.State != proto.StateAny && r.filter.State != proto.StateParked {
		return until, end, nil
	}
	for name, g := range group.Of(t).ByName {
		if r.group != "" && name != r.group || len(g.Retained) == 0 && !g.MayKeep() {
			continue
		}
		offs, next, err := sh.Groups.SelectDeadLetters(g, &proto.ParkedFilter{}, r.from, max(r.limit, retainedScanMin), now)
		if err != nil {
			return nil, 0, err
		}
		if next != 0 {
			end = min(end, next)
		}
		for _, off := range offs {
			if l, _ := g.View(off, g.Find(off), now); l.Retained() && off < end {
				until[off] = max(until[off], l.Expiry())
			}
		}
	}
	return until, end, nil
}
