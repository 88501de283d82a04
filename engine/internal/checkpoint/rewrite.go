package checkpoint

import (
	"errors"
	"fmt"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// rewritePacks compacts mostly dead payload files, and replaces a damaged one, during a checkpoint. It copies the live records to a new pack and writes the updated block
// headers to batch. It must run before the batch's deletions, so that it does not restore a deleted header. Payload locations are not
// replicated state, so its timing is invisible to clients.
//
// A part of a large message counts as live while Pebble lists it; parts that this checkpoint deletes are reclaimed by a later one. gone
// lists the large messages whose parts can be deleted.
func rewritePacks(us *upload.Set, batch lsm.Batch, h *Horizon) (rewritten map[uint64]bool, gone []proto.Large, err error) {
	p := us.Store.Packs
	exporting := us.Store.Exporting() // an export hard-links the payload files, so rewriting would free no space
	us.Store.Mu.Lock()
	now, applied := h.now, us.Store.Index
	var scan *pack.Scan
	if !exporting && us.Store.Durable.Load() != nil && p.ScanDue(now, us.Store.Pressure.Load()) {
		scan = p.BeginScan()
	}
	damaged, err := p.TakeRewrite()
	us.Store.Mu.Unlock()
	if err != nil || scan == nil && damaged == 0 {
		return nil, nil, err
	}
	if gone, err = goneLarge(us, applied, h.large); err != nil {
		return nil, nil, err
	}
	victims := make(map[uint64]bool)
	if scan != nil {
		if victims, err = PacksToRewrite(us, scan, now, applied); err != nil {
			return nil, nil, err
		}
	}
	if damaged != 0 {
		victims[damaged] = true
	}
	if len(victims) == 0 {
		return nil, gone, nil
	}
	// patched handles an error from reading a payload. If the payload is damaged, it returns the intact copy fetched from another node.
	// Without such a copy it returns nil and adds the payload file to kept, so that the file is not deleted.
	var kept []uint64
	patched := func(at pack.Location, err error, complete func([]byte) bool) ([]byte, error) {
		detail := store.PackDamage(err)
		if detail == "" || us.Store.Config.Peers == nil {
			return nil, err
		}
		if patch, ok := p.Damage.Patch(at); ok && complete(patch.Payload) {
			return patch.Payload, nil
		}
		us.Store.MarkDamaged(at.Pack, detail)
		kept = append(kept, at.Pack)
		return nil, nil
	}
	blocks, parts, ahead := p.NewCopier(&us.Store.Mu), p.NewCopier(&us.Store.Mu), p.NewReadAhead()
	err = us.Topics.EachStored(func(b *block.Block) error {
		if !victims[b.At.Pack] || b.Index > applied {
			return nil
		}
		n, dead := liveRecords(us.Topics, b, now)
		if n == 0 {
			// All the block's messages are gone, but the header stays until the last one would have expired. Clear its payload location.
			b.At = pack.Location{}
			_ = batch.Set(us.Store.Key(store.RowBlock, b.Topic, b.Base), b.AppendRow(nil), nil) // writing to an unindexed batch cannot fail
			return nil
		}
		payload, err := ahead.Read(b.Topic, b.Base, b.At)
		if err != nil {
			payload, err = patched(b.At, err, func(payload []byte) bool { return topic.HasLiveRecords(payload, dead) })
		}
		if payload == nil {
			return err
		}
		b.At, err = blocks.Append(b.Topic, b.Base, int(b.Bytes), h.beyond(b.LastExpiry), func(dst []byte) []byte { return topic.AppendLiveRecords(dst, payload, dead) })
		if err != nil {
			return err
		}
		b.AddLive(blocks.Lifetimes(), now, dead)
		_ = batch.Set(us.Store.Key(store.RowBlock, b.Topic, b.Base), b.AppendRow(nil), nil) // a write to an in-memory batch cannot fail
		return nil
	})
	if err == nil {
		err = us.EachPart(func(key []byte, index uint64, at pack.Location) error {
			if !victims[at.Pack] || index > applied {
				return nil
			}
			topic, _ := store.KeyPart(key, 0)
			uploadID, _ := store.KeyPart(key, 1)
			part, err := p.Read(topic, uploadID, at)
			if err != nil {
				part, err = patched(at, err, func([]byte) bool { return true })
			}
			if part == nil {
				return err
			}
			at, err = parts.Append(topic, uploadID, len(part), order.Never, func(dst []byte) []byte { return append(dst, part...) })
			if err != nil {
				return err
			}
			upload.AddPart(parts.Lifetimes(), at)
			_ = batch.Set(key, upload.AppendPart(nil, index, at), nil) // a write to an in-memory batch cannot fail
			return nil
		})
	}
	if err = errors.Join(err, blocks.Close(), parts.Close()); err != nil {
		return nil, nil, fmt.Errorf("engine: rewriting packs: %w", err)
	}
	for _, number := range kept {
		delete(victims, number)
	}
	return victims, gone, nil
}

// PacksToRewrite scans the store for live payloads and picks the payload files (packs) with enough garbage to be compacted.
func PacksToRewrite(us *upload.Set, scan *pack.Scan, now int64, applied uint64) (victims map[uint64]bool, err error) {
	err = us.Topics.EachStored(func(b *block.Block) error {
		live := scan.Lifetimes(b.At)
		if b.Index > applied {
			return nil // written after the scan began; Apply counts its bytes
		}
		if n, dead := liveRecords(us.Topics, b, now); n > 0 {
			b.AddLive(live, now, dead)
		}
		return nil
	})
	if err == nil {
		err = us.EachPart(func(_ []byte, index uint64, at pack.Location) error {
			if index <= applied {
				upload.AddPart(scan.Lifetimes(at), at)
			}
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	room := store.FreeBytes(us.Store.Config.FS, us.Store.Config.Dir)
	us.Store.Mu.Lock()
	defer us.Store.Mu.Unlock()
	return scan.Victims(now, us.Store.Pressure.Load(), room)
}

// liveRecords is topic.Set.AliveIn for a caller that does not hold Mu.
func liveRecords(ts *topic.Set, b *block.Block, now int64) (n uint32, dead []bool) {
	ts.Store.Mu.RLock()
	defer ts.Store.Mu.RUnlock()
	return ts.AliveIn(b, now)
}
