package engine

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/feature"
)

// streamGuard is the condition under which a script's recorded stream commands have the results that the script saw, beyond the versions
// of their keys. The zero value always holds, and its encoding is empty.
//
//	cluster ms | wall ms | until | crowded u8 | n | (topic, group, version) × n | n | upload × n
type streamGuard struct {
	// at is the script's time, at which the commands are applied: see commandTime.
	at Stamp
	// until is the earliest cluster time at which a message that the commands used expires or
	// exhausts its deliveries; 0 for never.
	until int64
	// crowded is the value of crowd.full that the script saw, which lowers the groups' limits. It
	// is checked only if groups is not empty.
	crowded bool
	groups  []groupVersion
	uploads []uint64
}

// groupVersion names a group by its incarnation and that of its topic.
type groupVersion struct{ topic, group, version uint64 }

func (g *streamGuard) appendTo(b []byte) []byte {
	if g.at == (Stamp{}) {
		return b
	}
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(g.at.Cluster)), uint64(g.at.Wall))
	b = codec.AppendBool(binary.AppendUvarint(b, uint64(g.until)), g.crowded)
	b = binary.AppendUvarint(b, uint64(len(g.groups)))
	for _, v := range g.groups {
		b = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, v.topic), v.group), v.version)
	}
	b = binary.AppendUvarint(b, uint64(len(g.uploads)))
	for _, id := range g.uploads {
		b = binary.AppendUvarint(b, id)
	}
	return b
}

// streamGuard reads a length-prefixed guard.
func (r *reader) streamGuard() (g streamGuard) {
	in := newReader(r.Bytes())
	if len(in.Rest) == 0 {
		return g
	}
	g.at = Stamp{Cluster: int64(in.UpTo(1 << 60)), Wall: int64(in.UpTo(1 << 60))}
	g.until, g.crowded = int64(in.UpTo(order.Never)), in.Bool()
	for range in.Count(3) {
		g.groups = append(g.groups, groupVersion{in.Uvarint(), in.Uvarint(), in.Uvarint()})
	}
	for range in.Count(1) {
		g.uploads = append(g.uploads, in.Uvarint())
	}
	if in.Err() != nil || g.at == (Stamp{}) {
		r.Fail()
	}
	return g
}

// guardHolds evaluates the guard as of the engine's stamp.
func guardHolds(sh *shardState, g *streamGuard) bool {
	changed := func(v groupVersion) bool {
		t := sh.Topics.byInc[v.topic]
		return t == nil || groupsOf(t).byInc[v.group] == nil || groupsOf(t).byInc[v.group].version != v.version || sh.Groups.crowd.full != g.crowded
	}
	ended := func(id uint64) bool { return sh.Uploads.uploads[id] == nil }
	return (g.until == 0 || sh.stamp.Cluster < g.until) && !slices.ContainsFunc(g.groups, changed) && !slices.ContainsFunc(g.uploads, ended)
}

// raiseVersion must be called before every command that may change a group.
func (g *group) raiseVersion() {
	if *g.level >= feature.Level4 && g.fork == nil {
		g.version++
		g.dirty = true
	}
}

// commandTime returns the current time for a stream command: its script's time if it is part of
// one, otherwise the Raft entry's. Idle times, delays, lease deadlines and new stream IDs use it.
// Expiry and lease cleanup always use the entry's time, because replicas clean up at different
// moments.
func (st *storeState) commandTime() Stamp {
	if at := st.scriptTime; at != (Stamp{}) && at.Cluster <= st.stamp.Cluster {
		return at
	}
	return st.stamp
}
