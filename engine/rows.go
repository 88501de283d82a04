package engine

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/internal/ledger"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/settings"
)

func (g *group) appendRow(b []byte) []byte { return g.appendRowWith(b, g.lost) }

func (g *group) appendRowWith(b []byte, lost proto.Lost) []byte {
	more := !defaultSettings(&g.settings)
	levelFour := lost != proto.Lost{} || g.ledger.Low > 0 || len(g.ledger.Credits) > 0 || g.override != overrideState{}
	b = append(b, store.RowVersion, proto.Flags(more, len(g.parts) > 0, levelFour))
	b = codec.AppendBytes(b, g.name)
	b = proto.AppendStreamID(b, g.pos)
	b = binary.AppendUvarint(b, g.next)
	b = binary.AppendUvarint(b, g.epoch)
	b = binary.AppendUvarint(b, g.delivered)
	b = binary.AppendUvarint(b, g.redelivered)
	b = binary.AppendUvarint(b, g.acked)
	if more {
		b = settings.AppendGroup(b, &g.settings)
	}
	if byKey(&g.settings) {
		b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, g.horizon), g.turns.sum)
	}
	if len(g.parts) > 0 {
		b = g.appendParts(b)
	}
	if levelFour {
		b = g.override.append(g.ledger.Append(proto.AppendLost(b, &lost)))
	}
	return g.streamGroup.append(b)
}

func parseGroup(t *topic.Topic, inc uint64, row []byte) (*group, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowGroup, v)
	}
	f := r.Flags(3)
	g := newGroup(t, r.Text(), inc)
	g.pos, g.next, g.epoch = r.StreamID(), r.Uvarint(), r.Uvarint()
	g.delivered, g.redelivered, g.acked = r.Uvarint(), r.Uvarint(), r.Uvarint()
	if f&1 != 0 {
		g.settings = r.GroupSettings()
		g.compile()
	}
	if byKey(&g.settings) {
		g.horizon = r.Uvarint()
		r.Uint64() // loadKeyed computes the sum from the turns
	}
	if f&2 != 0 {
		g.parseParts(&r)
	}
	if f&4 != 0 {
		g.lost, g.ledger, g.override = r.Lost(), ledger.Parse(&r), parseOverride(&r)
	}
	g.streamGroup = parseStreamGroup(&r)
	return g, r.Err()
}
