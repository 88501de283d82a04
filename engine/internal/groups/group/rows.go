package group

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"

	"tercet.dev/tercet/engine/internal/groups/ledger"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/codec"
)

// The flags of a group's row say which parts follow, in this order.
const (
	rowSettings = 1 << iota
	rowDeployments
	rowLedger
	rowLostOffsets
	rowAside
	rowForeign
	rowParking
	rowUnsorted
	rowFlags = iota
)

// A second byte of flags follows those parts.
const (
	rowValkey = 1 << iota
	rowVersion
	rowTables
	rowRestores
	rowStreamFlags = iota
)

// AppendRow appends the group's row, which Set.Parse decodes. Its chunks, consumers, buckets and tables have their own.
func (g *Group) AppendRow(b []byte) []byte {
	return g.appendRowWith(b, g.Losses.Counts, g.Losses.offsets)
}

func (g *Group) appendRowWith(b []byte, lost proto.Lost, offsets ledger.Losses) []byte {
	ds, l, unsorted := &g.Deployments, &g.Losses.Ledger, g.Rates.keys.Unsorted()
	f := proto.Flags(!DefaultSettings(&g.Settings), len(g.Cursors.Deployments()) > 0,
		lost != proto.Lost{} || l.Low > 0 || len(l.Credits) > 0 || g.Override != OverrideState{}, len(offsets) > 0,
		ds.aside != nil, len(ds.roster.foreign) > 0, g.DeadLetters.parking != nil, unsorted != 0)
	b = proto.AppendStreamID(codec.AppendBytes(append(b, store.RowVersion, f), g.Name), g.Cursors.LastID())
	for _, n := range [...]uint64{g.Cursors.Next(), g.Leases.epoch, g.Leases.delivered, g.Leases.redelivered, g.Leases.acked} {
		b = binary.AppendUvarint(b, n)
	}
	if f&rowSettings != 0 {
		b = g.Rates.append(settings.AppendGroup(b, &g.Settings))
	}
	if g.Keyed() {
		b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, g.Keys.lookAheadEnd), g.Keys.turns.checksum())
	}
	if f&rowDeployments != 0 {
		b = g.Cursors.AppendDeployments(b)
	}
	if f&rowLedger != 0 {
		b = g.Override.append(l.Append(proto.AppendLost(b, &lost)))
	}
	if f&rowLostOffsets != 0 {
		b = offsets.Append(b)
	}
	if f&rowAside != 0 {
		b = ds.aside.append(b)
	}
	if f&rowForeign != 0 {
		b = ds.roster.append(b)
	}
	if f&rowParking != 0 {
		b = g.DeadLetters.parking.append(b)
	}
	if f&rowUnsorted != 0 {
		b = binary.AppendUvarint(b, unsorted)
	}
	tables := g.KeySettings.Len()+g.Delayed.cancelled.len() > 0
	b = append(b, proto.Flags(g.Stream.valkey, g.version > 0, tables, g.Leases.restores.count > 0))
	if g.version > 0 {
		b = binary.AppendUvarint(b, g.version)
	}
	if tables {
		b = binary.LittleEndian.AppendUint64(b, g.KeySettings.table.checksum()+g.Delayed.cancelled.checksum())
	}
	if g.Leases.restores.count > 0 {
		b = g.Leases.restores.append(b)
	}
	b = binary.AppendUvarint(codec.AppendVarint(b, g.Stream.entriesRead), uint64(g.Consumers.LastNumber()))
	if g.Cleanup.Active() {
		b = g.Cleanup.work.append(b)
	}
	return b
}

// Parse decodes the row of a group of t. The set does not list the result.
func (gs *Set) Parse(t *topic.Topic, inc uint64, row []byte) (*Group, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowGroup, v)
	}
	f := r.Flags(rowFlags)
	g := gs.New(t, r.Text(), inc)
	g.Cursors.SetLastID(r.StreamID())
	g.Cursors.MoveTo(r.Uvarint())
	g.Leases.epoch, g.Leases.delivered, g.Leases.redelivered, g.Leases.acked = r.Uvarint(), r.Uvarint(), r.Uvarint(), r.Uvarint()
	if f&rowSettings != 0 {
		g.Settings = r.GroupSettings()
		g.Rates.parse(&r)
	}
	if g.Keyed() {
		g.Keys.lookAheadEnd = r.Uvarint()
		r.Uint64() // loading the turns recomputes their checksum
	}
	if f&rowDeployments != 0 {
		g.Cursors.ReadDeployments(&r)
	}
	if f&rowLedger != 0 {
		g.Losses.Counts, g.Losses.Ledger, g.Override = r.Lost(), ledger.Parse(&r), parseOverride(&r)
	}
	if f&rowLostOffsets != 0 {
		g.Losses.offsets = ledger.ParseLosses(&r)
	}
	if f&rowAside != 0 {
		g.Deployments.aside = parseAside(&r)
	}
	if f&rowForeign != 0 {
		g.Deployments.roster = parseRoster(&r)
	}
	g.Deployments.roster.statuses = statusesOf(g.Override.Layers)
	if f&rowParking != 0 {
		g.DeadLetters.parking = parseParking(&r)
	}
	g.derive()
	if f&rowUnsorted != 0 {
		g.Rates.keys.LoadUnsorted(r.Uvarint())
	}
	f = r.Flags(rowStreamFlags)
	if f&rowVersion != 0 {
		g.version = r.Uvarint()
	}
	if f&rowTables != 0 {
		r.Uint64() // loading them recomputes their checksum
	}
	if f&rowRestores != 0 {
		g.Leases.restores.parse(&r)
	}
	g.Stream.valkey, g.Stream.entriesRead = f&rowValkey != 0, r.Varint()
	g.Consumers.LoadLastNumber(uint32(r.UpTo(math.MaxUint32)))
	if len(r.Rest) > 0 {
		g.Cleanup.work = parseCleanupWork(&r)
	}
	return g, r.Err()
}

// deleteRows deletes a group's rows of one kind.
func deleteRows(st *store.Store, batch lsm.Batch, kind byte, topic, group uint64) {
	_ = batch.DeleteRange(st.Key(kind, topic, group), st.Key(kind, topic, group+1), nil)
}

// SaveRemoved has a checkpoint delete the rows of deleted groups.
func (gs *Set) SaveRemoved(batch lsm.Batch) {
	for _, ids := range gs.removed {
		if gs.Topics.ByInc[ids[0]] == nil {
			continue // they were deleted with the topic's
		}
		_ = batch.Delete(gs.Store.Key(store.RowGroup, ids[0], ids[1]), nil)
		for _, kind := range []byte{store.RowChunk, store.RowConsumer, store.RowTurn, store.RowBucket, store.RowKeySettings, store.RowCancelled} {
			deleteRows(gs.Store, batch, kind, ids[0], ids[1])
		}
	}
	gs.removed = nil
}

// Save adds the changed groups to a checkpoint.
func (gs *Set) Save(batch lsm.Batch) {
	st := gs.Store
	for g := range gs.each {
		if g.Dirty() && g.Rules().CountsLosses {
			g.Unacked.FoldDirty(g.now())
		}
		g.Unacked.SaveRemoved(batch)
		if !g.Dirty() {
			continue
		}
		g.markClean()
		g.Losses.offsets.DropBelow(g.Topic.Floor().Offset)
		st.Put(batch, g.AppendRow(st.RowBuf[:0]), store.RowGroup, g.Topic.Inc, g.Inc)
		g.Consumers.Save(st, batch, g.Topic.Inc, g.Inc)
		g.Unacked.Save(batch)
		g.Keys.turns.save(g, batch, store.RowTurn)
		g.KeySettings.table.save(g, batch, store.RowKeySettings)
		g.Delayed.cancelled.save(g, batch, store.RowCancelled)
		g.Rates.saveKeys(batch)
	}
}

// Load reads the groups of the last checkpoint, except their tables.
func (gs *Set) Load() error {
	err := gs.Store.Scan(store.RowGroup, func(key, row []byte) error {
		tinc, _ := store.KeyPart(key, 0)
		ginc, _ := store.KeyPart(key, 1)
		t := gs.Topics.ByInc[tinc]
		if t == nil {
			return fmt.Errorf("group %d of unknown topic %d: %w", ginc, tinc, proto.ErrMalformed)
		}
		g, err := gs.Parse(t, ginc, row)
		if err != nil {
			return err
		}
		g.Name = gs.Store.OldNames.Share(g.Name)
		gs.add(g)
		return nil
	})
	if err != nil {
		return err
	}
	err = gs.loadRows(store.RowConsumer, "consumer", func(g *Group, number uint64, row []byte) error {
		return g.Consumers.Load(uint32(number), row, gs.Store.Window != nil)
	})
	if err != nil {
		return err
	}
	err = gs.loadRows(store.RowChunk, "unsettled messages", func(g *Group, key uint64, row []byte) error {
		return g.Unacked.Load(key, row)
	})
	if err != nil {
		return err
	}
	for g := range gs.each {
		g.Unacked.RebuildTimers()
	}
	gs.Unrouted.load()
	return gs.loadRows(store.RowBucket, "token bucket", func(g *Group, key uint64, row []byte) error {
		return g.Rates.loadKey(key, row)
	})
}

// LoadTables reads the groups' turns, key settings and cancelled delayed messages.
func (gs *Set) LoadTables() error {
	return cmp.Or(
		gs.loadRows(store.RowTurn, "turn", func(g *Group, key uint64, row []byte) error { return g.Keys.loadTurn(key, row) }),
		gs.loadRows(store.RowKeySettings, "key settings", func(g *Group, key uint64, row []byte) error { return g.KeySettings.load(key, row) }),
		gs.loadRows(store.RowCancelled, "cancellation", func(g *Group, key uint64, row []byte) error { return g.Delayed.load(key, row) }))
}

// loadRows visits the rows of a kind whose keys are a topic, a group and a number. what names them in errors.
func (gs *Set) loadRows(kind byte, what string, load func(g *Group, number uint64, row []byte) error) error {
	return gs.Store.Scan(kind, func(key, row []byte) error {
		tinc, _ := store.KeyPart(key, 0)
		ginc, _ := store.KeyPart(key, 1)
		number, ok := store.KeyPart(key, 2)
		t := gs.Topics.ByInc[tinc]
		if !ok || t == nil || Of(t).ByInc[ginc] == nil {
			return fmt.Errorf("%s of unknown group %d: %w", what, ginc, proto.ErrMalformed)
		}
		return load(Of(t).ByInc[ginc], number, row)
	})
}

// AppendHash appends the groups as of now, in the canonical encoding that the state hash covers. drain may empty the
// buffer.
func (s *List) AppendHash(b []byte, now int64, drain func([]byte) []byte) []byte {
	var row []byte
	b = binary.AppendUvarint(b, uint64(len(s.ByInc)))
	for _, inc := range order.SortedKeys(s.ByInc) {
		g := s.ByInc[inc]
		row = g.appendRowWith(row[:0], g.Losses.countsAt(now), nil)
		b = codec.AppendBytes(binary.AppendUvarint(b, inc), row)
		b = drain(append(g.Unacked.AppendHash(g.Consumers.AppendHash(b, drain), now), 0))
	}
	return b
}
