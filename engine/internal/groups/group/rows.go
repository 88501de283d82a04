package group

import (
	"encoding/binary"
	"fmt"

	"tercet.dev/tercet/engine/internal/groups/ledger"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/codec"
)

// SaveRemoved deletes the rows of deleted groups.
func (gs *Set) SaveRemoved(batch lsm.Batch) {
	for _, ids := range gs.removedGroups {
		if gs.Topics.ByInc[ids[0]] == nil {
			continue // the group's rows were deleted with its topic
		}
		_ = batch.Delete(gs.Store.Key(store.RowGroup, ids[0], ids[1]), nil)
		for _, kind := range []byte{store.RowChunk, store.RowConsumer, store.RowTurn, store.RowBucket} {
			_ = batch.DeleteRange(gs.Store.Key(kind, ids[0], ids[1]), gs.Store.Key(kind, ids[0], ids[1]+1), nil)
		}
	}
	gs.removedGroups = nil
}

// Save adds the changed groups to a checkpoint.
func (gs *Set) Save(batch lsm.Batch) {
	for _, g := range gs.All {
		if g == nil {
			continue
		}
		tinc := g.Topic.Inc
		g.foldDirty(gs.Store.Stamp.Cluster)
		for _, key := range g.gone {
			_ = batch.Delete(gs.Store.Key(store.RowChunk, tinc, g.Inc, key), nil)
		}
		g.gone = nil
		if !g.dirty {
			continue
		}
		g.dirty = false
		g.losses.DropBelow(g.Topic.Floor().Offset)
		gs.Store.Put(batch, g.AppendRow(gs.Store.RowBuf[:0]), store.RowGroup, tinc, g.Inc)
		gs.encodeConsumers(batch, g)
		gs.EncodeChunks(batch, g)
		gs.encodeTurns(batch, g)
		gs.encodeKeyBuckets(batch, g)
	}
}

// AppendRow appends the group's checkpoint row, which Parse decodes.
func (g *Group) AppendRow(b []byte) []byte { return g.appendRowWith(b, g.Lost, g.losses) }

func (g *Group) appendRowWith(b []byte, lost proto.Lost, losses ledger.Losses) []byte {
	more := !DefaultSettings(&g.Settings)
	levelFour := lost != proto.Lost{} || g.Ledger.Low > 0 || len(g.Ledger.Credits) > 0 || g.Override != OverrideState{}
	unsorted := g.keyRates.Unsorted()
	b = append(b, store.RowVersion, proto.Flags(more, len(g.Parts) > 0, levelFour, len(losses) > 0,
		g.aside != nil, len(g.roster.foreign) > 0, g.parking != nil, unsorted != 0))
	b = codec.AppendBytes(b, g.Name)
	b = proto.AppendStreamID(b, g.lastID)
	b = binary.AppendUvarint(b, g.next)
	b = binary.AppendUvarint(b, g.epoch)
	b = binary.AppendUvarint(b, g.delivered)
	b = binary.AppendUvarint(b, g.redelivered)
	b = binary.AppendUvarint(b, g.acked)
	if more {
		b = g.appendRates(settings.AppendGroup(b, &g.Settings))
	}
	if g.Keyed() {
		b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, g.lookAheadEnd), g.Turns.sum)
	}
	if len(g.Parts) > 0 {
		b = g.appendParts(b)
	}
	if levelFour {
		b = g.Override.append(g.Ledger.Append(proto.AppendLost(b, &lost)))
	}
	if len(losses) > 0 {
		b = losses.Append(b)
	}
	if g.aside != nil {
		b = g.aside.append(b)
	}
	if len(g.roster.foreign) > 0 {
		b = g.roster.append(b)
	}
	if g.parking != nil {
		b = g.parking.append(b)
	}
	if unsorted != 0 {
		b = binary.AppendUvarint(b, unsorted)
	}
	b = g.streamGroup.append(b)
	if g.cleanup != nil {
		b = g.cleanup.append(b)
	}
	return b
}

// Parse decodes the row of a group of t. Its chunks and consumers have rows of their own.
func Parse(t *topic.Topic, inc uint64, row []byte) (*Group, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowGroup, v)
	}
	f := r.Flags(8)
	g := New(t, r.Text(), inc)
	g.lastID, g.next, g.epoch = r.StreamID(), r.Uvarint(), r.Uvarint()
	g.delivered, g.redelivered, g.acked = r.Uvarint(), r.Uvarint(), r.Uvarint()
	if f&1 != 0 {
		g.Settings = r.GroupSettings()
		g.indexExcludes()
		g.parseRates(&r)
	}
	if g.Keyed() {
		g.lookAheadEnd = r.Uvarint()
		r.Uint64() // skip the stored checksum of the keys' round-robin positions; LoadTurns recomputes it
	}
	if f&2 != 0 {
		g.parseParts(&r)
	}
	if f&4 != 0 {
		g.Lost, g.Ledger, g.Override = r.Lost(), ledger.Parse(&r), parseOverride(&r)
	}
	if f&8 != 0 {
		g.losses = ledger.ParseLosses(&r)
	}
	if f&16 != 0 {
		g.aside = parseAside(&r)
	}
	if f&32 != 0 {
		g.roster = parseRoster(&r)
	}
	g.roster.standings = standingsOf(g.Override.Layers)
	if f&64 != 0 {
		g.parking = parseParking(&r)
	}
	g.derive()
	if f&128 != 0 {
		g.keyRates.LoadUnsorted(r.Uvarint())
	}
	g.streamGroup = parseStreamGroup(&r)
	if len(r.Rest) > 0 {
		g.cleanup = parseCleanup(&r)
	}
	return g, r.Err()
}

// Load reads the groups of the last checkpoint, with their consumers and unacknowledged messages.
func (gs *Set) Load() error {
	err := gs.Store.Scan(store.RowGroup, func(key, v []byte) error {
		tinc, _ := store.KeyPart(key, 0)
		ginc, _ := store.KeyPart(key, 1)
		t := gs.Topics.ByInc[tinc]
		if t == nil {
			return fmt.Errorf("group %d of unknown topic %d: %w", ginc, tinc, proto.ErrMalformed)
		}
		g, err := Parse(t, ginc, v)
		if err != nil {
			return err
		}
		g.Name = gs.Store.OldNames.Share(g.Name)
		gs.add(t, g)
		return nil
	})
	if err != nil {
		return err
	}
	if err := gs.Store.Scan(store.RowConsumer, gs.loadConsumer); err != nil {
		return err
	}
	if err := gs.Store.Scan(store.RowChunk, gs.loadChunk); err != nil {
		return err
	}
	if err := gs.Store.Scan(store.RowBucket, gs.loadKeyBucket); err != nil {
		return err
	}
	for _, g := range gs.All {
		g.rebuild()
	}
	for _, t := range gs.Topics.ByInc { // the timers differ, so map order does not matter
		if at := t.UnclaimedAt(); at != 0 {
			gs.unclaimed.Push(order.Timer{At: at, Off: t.Inc})
		}
	}
	return nil
}

// AppendHash appends the groups as of now, in the canonical encoding that the state hash covers. drain may empty the buffer.
func (s *List) AppendHash(b []byte, now int64, drain func([]byte) []byte) []byte {
	var row []byte
	b = binary.AppendUvarint(b, uint64(len(s.ByInc)))
	for _, inc := range order.SortedKeys(s.ByInc) {
		g := s.ByInc[inc]
		row = g.appendRowWith(row[:0], g.lostAt(now), nil)
		b = codec.AppendBytes(binary.AppendUvarint(b, inc), row)
		b = drain(append(g.appendChunks(g.appendConsumers(b, drain), now), 0))
	}
	return b
}
