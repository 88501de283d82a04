package scrub

import (
	"errors"
	"math"
	"slices"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// RepairPack implements integrity.Store.
func (s *Store) RepairPack(number uint64) (r integrity.PackRepair, err error) {
	sh := s.Shard
	var (
		packs  *pack.Set
		stored []payload
	)
	err = s.reading(nil, func() error {
		packs = sh.Store.Packs
		if _, damaged := packs.Damage.Packs()[number]; !damaged {
			return errReplaced
		}
		_, err := s.each(nil, func(p payload) bool {
			if p.at.Pack == number {
				stored = append(stored, p)
			}
			return true
		})
		return err
	})
	for i := 0; i < len(stored) && err == nil; i++ {
		err = s.reading(packs, func() error { return s.patch(stored[i], &r) })
	}
	if errors.Is(err, errReplaced) {
		return integrity.PackRepair{}, nil
	}
	if err != nil {
		return r, err
	}
	packs.Damage.RequestRewrite(number)
	if _, err := checkpoint.Write(sh); err != nil {
		return r, err
	}
	packs.Damage.DropPatches(number)
	sh.Store.Mu.RLock()
	defer sh.Store.Mu.RUnlock()
	r.Done = !packs.Listed(number)
	if r.Done {
		packs.Damage.Forget(number)
	}
	return r, nil
}

// patch fetches a payload if it is damaged and has live messages, and adds the outcome to r.
func (s *Store) patch(p payload, r *integrity.PackRepair) error {
	sh := s.Shard
	_, at, err := s.read(p)
	if !errors.Is(err, integrity.ErrDamaged) {
		if errors.Is(err, integrity.ErrAbsent) {
			return nil
		}
		return err
	}
	complete := func([]byte) bool { return true }
	if !p.id.IsPart {
		live, dead, err := s.liveMessages(p.id)
		if err != nil || len(live) == 0 {
			return err
		}
		complete = func(payload []byte) bool { return topic.HasLiveRecords(payload, dead) }
	}
	patch, ok := sh.Store.Packs.Damage.Patch(at)
	if !ok || !complete(patch.Payload) {
		c, err := sh.Store.Config.Peers.Fetch(p.id, complete)
		if err != nil {
			r.Waiting, r.Err = append(r.Waiting, p.id), err
			return nil
		}
		patch = pack.Patch(c)
		sh.Store.Packs.Damage.AddPatch(at, patch, math.MaxInt) // one pack is repaired at a time
	}
	r.Fetched++
	if !slices.Contains(r.Sources, patch.Source) {
		r.Sources = append(r.Sources, patch.Source)
	}
	return nil
}

// liveMessages returns the IDs of a block's live messages. dead marks the others, as in topic.Set.AliveIn.
func (s *Store) liveMessages(id integrity.PayloadID) (live []proto.MessageID, dead []bool, err error) {
	sh := s.Shard
	var b *block.Block
	err = s.get(sh.Store.Key(store.RowBlock, id.Topic, id.Base), func(row []byte) (err error) {
		b, err = block.Parse(id.Topic, id.Base, row)
		return err
	})
	if b == nil || err != nil {
		return nil, nil, err
	}
	sh.Store.Mu.RLock()
	n, dead := sh.Topics.AliveIn(b, sh.Store.Stamp.Cluster)
	sh.Store.Mu.RUnlock()
	for i := range b.Count {
		if n > 0 && (dead == nil || !dead[i]) {
			live = append(live, b.ID(sh.Store.Config.Shard, i))
		}
	}
	return live, dead, nil
}
