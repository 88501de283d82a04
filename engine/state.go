package engine

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/feature"
)

// goneSlots is the number of hash slots in state.gone.
const goneSlots = 1024

// state is the part of the replicated state that belongs to no topic.
type state struct {
	index, term uint64
	stamp       proto.Stamp
	level       uint32
	clusterID   string
	secret      []byte
	// chain is the rolling hash over all entries applied.
	chain uint64
	// incarnations numbers topics and groups, intakeCount numbers intakes. Neither number is used twice.
	incarnations, intakeCount uint64
	// absent is the index of the last entry that created or deleted a key. gone holds the same per hash slot of key names, and serves as
	// the WATCH version of a missing key.
	absent             uint64
	gone               [goneSlots]uint64
	inSync             proto.InSync
	members            []proto.Member
	configuration      []byte
	configurationIndex uint64
	// matured is the cursor over delayed messages: the last due row that was processed.
	matured dueKey
	walls   wallHistory
}

func (s *state) appendRow(b []byte) []byte {
	b = append(b, rowVersion)
	b = binary.AppendUvarint(b, s.index)
	b = binary.AppendUvarint(b, s.term)
	return s.appendRest(b)
}

// appendRest appends the state without its index and term. Equal replicas may differ in those, because an empty entry changes nothing else.
func (s *state) appendRest(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(s.stamp.Cluster))
	b = binary.AppendUvarint(b, uint64(s.stamp.Wall))
	b = binary.AppendUvarint(b, uint64(s.level))
	b = codec.AppendBytes(b, s.clusterID)
	b = codec.AppendBytes(b, s.secret)
	b = binary.LittleEndian.AppendUint64(b, s.chain)
	b = binary.AppendUvarint(b, s.incarnations)
	b = binary.AppendUvarint(b, s.intakeCount)
	b = binary.AppendUvarint(b, s.absent)
	b = binary.AppendUvarint(b, s.inSync.Epoch)
	b = binary.AppendUvarint(b, uint64(len(s.inSync.Nodes)))
	for _, n := range s.inSync.Nodes {
		b = codec.AppendBytes(b, n)
	}
	b = binary.AppendUvarint(b, uint64(len(s.members)))
	for _, m := range s.members {
		b = codec.AppendBytes(b, m.ID)
		b = codec.AppendBool(b, m.Voter)
	}
	b = codec.AppendBytes(b, s.configuration)
	b = binary.AppendUvarint(b, s.configurationIndex)
	b = binary.AppendUvarint(b, uint64(s.matured.due))
	b = binary.AppendUvarint(b, s.matured.topic)
	b = binary.AppendUvarint(b, s.matured.index)
	if s.level >= feature.Level3 {
		b = s.walls.append(b)
	}
	for i, index := range s.gone {
		if index > 0 {
			b = binary.AppendUvarint(b, uint64(i))
			b = binary.AppendUvarint(b, index)
		}
	}
	return b
}

func parseState(row []byte) (state, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != rowVersion {
		return state{}, rowError(rowState, v)
	}
	var s state
	s.index, s.term = r.Uvarint(), r.Uvarint()
	s.stamp = proto.Stamp{Cluster: int64(r.UpTo(1 << 61)), Wall: int64(r.UpTo(1 << 61))}
	s.level = uint32(r.UpTo(1<<32 - 1))
	s.clusterID = r.Text()
	s.secret = slices.Clone(r.Bytes())
	s.chain = r.Uint64()
	s.incarnations, s.intakeCount, s.absent = r.Uvarint(), r.Uvarint(), r.Uvarint()
	s.inSync.Epoch = r.Uvarint()
	for range r.Count(1) {
		s.inSync.Nodes = append(s.inSync.Nodes, proto.NodeID(r.Bytes()))
	}
	for range r.Count(2) {
		s.members = append(s.members, proto.Member{ID: proto.NodeID(r.Bytes()), Voter: r.Bool()})
	}
	s.configuration = slices.Clone(r.Bytes())
	s.configurationIndex = r.Uvarint()
	s.matured = dueKey{due: int64(r.UpTo(1 << 61)), topic: r.Uvarint(), index: r.Uvarint()}
	if s.level >= feature.Level3 {
		s.walls = parseWallHistory(&r)
	}
	for len(r.Rest) > 0 && !r.Failed {
		i := r.UpTo(goneSlots - 1)
		s.gone[i] = r.Uvarint()
	}
	if err := r.Err(); err != nil {
		return state{}, err
	}
	if s.level > feature.Max {
		return state{}, &proto.UnknownError{What: "feature level", Value: uint64(s.level)}
	}
	return s, nil
}

func (s *state) meta() proto.Meta {
	return proto.Meta{Index: s.index, Term: s.term, Configuration: s.configuration, ConfigurationIndex: s.configurationIndex}
}
