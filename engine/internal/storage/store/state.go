package store

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// goneSlots is the number of hash buckets in State.Gone, which holds the WATCH versions of missing keys.
const goneSlots = 1024

// State is the part of the replicated state that belongs to no topic.
type State struct {
	Index, Term uint64
	Stamp       proto.Stamp
	Level       uint32
	ClusterID   string
	Secret      []byte
	// Chain is the rolling hash over all entries applied.
	Chain uint64
	// Incarnations numbers topics and groups, SessionCount numbers client sessions. Neither number is used twice.
	Incarnations, SessionCount uint64
	// Absent is the index of the last log entry that created or deleted any key. Gone holds the same per hash bucket of key names; WATCH
	// uses the bucket's value as the version of a missing key.
	Absent             uint64
	Gone               [goneSlots]uint64
	InSync             proto.InSync
	Members            []proto.Member
	Configuration      []byte
	ConfigurationIndex uint64
	// Matured is the cursor over delayed messages: the last row of the due-time index that was processed.
	Matured DueKey
	Walls   wallHistory
	// DateOffset is the date on which the voters last agreed, minus cluster time. Downtime is how long
	// cluster time has stood still. Both are in milliseconds, and zero below feature level 6.
	DateOffset, Downtime int64
	corrections          dateCorrections
}

// AppendRow appends the state row, which ParseState decodes.
func (s *State) AppendRow(b []byte) []byte {
	b = append(b, RowVersion)
	b = binary.AppendUvarint(b, s.Index)
	b = binary.AppendUvarint(b, s.Term)
	return s.AppendReplicated(b)
}

// Rules returns those of the feature level.
func (s *State) Rules() *feature.Rules { return feature.RulesOf(s.Level) }

// AppendReplicated appends the state without its index and term. Equal replicas may differ in those, because an empty entry changes nothing else.
func (s *State) AppendReplicated(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(s.Stamp.Cluster))
	b = binary.AppendUvarint(b, uint64(s.Stamp.Wall))
	b = binary.AppendUvarint(b, uint64(s.Level))
	b = codec.AppendBytes(b, s.ClusterID)
	b = codec.AppendBytes(b, s.Secret)
	b = binary.LittleEndian.AppendUint64(b, s.Chain)
	b = binary.AppendUvarint(b, s.Incarnations)
	b = binary.AppendUvarint(b, s.SessionCount)
	b = binary.AppendUvarint(b, s.Absent)
	b = binary.AppendUvarint(b, s.InSync.Epoch)
	b = binary.AppendUvarint(b, uint64(len(s.InSync.Nodes)))
	for _, n := range s.InSync.Nodes {
		b = codec.AppendBytes(b, n)
	}
	b = binary.AppendUvarint(b, uint64(len(s.Members)))
	for _, m := range s.Members {
		b = codec.AppendBytes(b, m.ID)
		b = codec.AppendBool(b, m.Voter)
	}
	b = codec.AppendBytes(b, s.Configuration)
	b = binary.AppendUvarint(b, s.ConfigurationIndex)
	b = binary.AppendUvarint(b, uint64(s.Matured.Due))
	b = binary.AppendUvarint(b, s.Matured.Topic)
	b = binary.AppendUvarint(b, s.Matured.Index)
	if s.Level >= feature.Level3 {
		b = s.Walls.append(b)
	}
	if s.Level >= feature.Level6 {
		b = codec.AppendVarint(codec.AppendVarint(b, s.DateOffset), s.Downtime)
	}
	if s.Level >= feature.Level7 {
		b = s.corrections.append(b)
	}
	for i, index := range s.Gone {
		if index > 0 {
			b = binary.AppendUvarint(b, uint64(i))
			b = binary.AppendUvarint(b, index)
		}
	}
	return b
}

// ParseState decodes the state row.
func ParseState(row []byte) (State, error) {
	r := ReadRow(RowState, row)
	var s State
	s.Index, s.Term = r.Uvarint(), r.Uvarint()
	s.Stamp = proto.Stamp{Cluster: int64(r.UpTo(1 << 61)), Wall: int64(r.UpTo(1 << 61))}
	s.Level = uint32(r.UpTo(1<<32 - 1))
	s.ClusterID = r.Text()
	s.Secret = slices.Clone(r.Bytes())
	s.Chain = r.Uint64()
	s.Incarnations, s.SessionCount, s.Absent = r.Uvarint(), r.Uvarint(), r.Uvarint()
	s.InSync.Epoch = r.Uvarint()
	for range r.Count(1) {
		s.InSync.Nodes = append(s.InSync.Nodes, proto.NodeID(r.Bytes()))
	}
	for range r.Count(2) {
		s.Members = append(s.Members, proto.Member{ID: proto.NodeID(r.Bytes()), Voter: r.Bool()})
	}
	s.Configuration = slices.Clone(r.Bytes())
	s.ConfigurationIndex = r.Uvarint()
	s.Matured = DueKey{Due: int64(r.UpTo(1 << 61)), Topic: r.Uvarint(), Index: r.Uvarint()}
	if s.Level >= feature.Level3 {
		s.Walls = parseWallHistory(&r.Reader)
	}
	if s.Level >= feature.Level6 {
		s.DateOffset, s.Downtime = r.Varint(), r.Varint()
	}
	if s.Level >= feature.Level7 {
		s.corrections = parseDateCorrections(&r.Reader)
	}
	for len(r.Rest) > 0 && !r.Failed {
		i := r.UpTo(goneSlots - 1)
		s.Gone[i] = r.Uvarint()
	}
	if err := r.Err(); err != nil {
		return State{}, err
	}
	if s.Level > feature.Max {
		return State{}, &proto.UnknownError{What: "feature level", Value: uint64(s.Level)}
	}
	return s, nil
}

// Meta returns the log position and the Raft configuration of s.
func (s *State) Meta() proto.Meta {
	return proto.Meta{Index: s.Index, Term: s.Term, Configuration: s.Configuration, ConfigurationIndex: s.ConfigurationIndex}
}

// DueKey is the sort key that orders delayed messages by due time.
type DueKey struct {
	Due          int64
	Topic, Index uint64
}

// Before reports whether k sorts before o, as their rows do.
func (k DueKey) Before(o DueKey) bool {
	return cmp.Or(cmp.Compare(k.Due, o.Due), cmp.Compare(k.Topic, o.Topic), cmp.Compare(k.Index, o.Index)) < 0
}

// DueOf decodes the key of a row in the due-time index of delayed messages.
func DueOf(key []byte) DueKey {
	due, _ := KeyPart(key, 0)
	topic, _ := KeyPart(key, 1)
	index, _ := KeyPart(key, 2)
	return DueKey{int64(due), topic, index}
}

// ValidTopicName reports whether a topic may have that name.
func (st *Store) ValidTopicName(name string) bool {
	if st.Level >= feature.Level3 {
		_, name = kv.Split(name)
	}
	return len(name) > 0 && len(name) <= limits.KeyBytesMax
}

// Hidden reports whether a topic is a stream of a database other than 0, which the HTTP protocol does not list.
func (st *Store) Hidden(name string) bool {
	return st.Level >= feature.Level3 && kv.Qualified(name)
}

// AllKeysChanged tells WATCH and the Effects that any key of some databases may have changed.
func (st *Store) AllKeysChanged(databases uint16) {
	for slot := range st.Gone {
		st.Gone[slot] = st.Index
	}
	if st.Effects != nil {
		st.Effects.Flushed |= databases
	}
}

// PublishLevelAndSecret updates the copies of the feature level and cluster secret that are read without Mu.
func (st *Store) PublishLevelAndSecret() {
	st.levelSeen.Store(st.Level)
	st.indexSeen.Store(st.Index)
	if seen := st.SecretSeen.Load(); seen == nil || !bytes.Equal(*seen, st.Secret) {
		secret := st.Secret // safe to share: the slice is replaced, never modified
		st.SecretSeen.Store(&secret)
	}
}

// CloneState returns a copy of State that later entries do not change.
func (st *Store) CloneState() State {
	s := st.State
	s.Secret = slices.Clone(s.Secret)
	s.Configuration = slices.Clone(s.Configuration)
	s.Members = slices.Clone(s.Members)
	s.InSync.Nodes = slices.Clone(s.InSync.Nodes)
	return s
}

// KeyCreatedOrDeleted records that a key was created or deleted.
func (st *Store) KeyCreatedOrDeleted(name string) {
	st.Absent = st.Index
	st.Gone[AbsentBucket(name)] = st.Index
	st.DirtyBytes.Add(128)
	if st.Effects != nil {
		st.Effects.Topics = true
	}
}

// NoteKey adds a changed key to the entry's Effects.
func (st *Store) NoteKey(name string) {
	if st.Effects != nil {
		st.Effects.Keys = append(st.Effects.Keys, name)
		st.Effects.Origins.Keys = append(st.Effects.Origins.Keys, st.Origin)
	}
}

// NoteAppended adds a topic that has gained entries to the entry's Effects.
func (st *Store) NoteAppended(name string, by origin.Command) {
	if fx := st.Effects; fx != nil {
		fx.Appended, fx.Origins.Appended = append(fx.Appended, name), append(fx.Origins.Appended, by)
	}
}

// AbsentBucket returns the name's hash bucket in State.Gone.
func AbsentBucket(name string) uint64 { return xxhash.Sum64String(name) % goneSlots }

// CommandTime returns the current time for a stream command: its script's time if it is part of one, otherwise the Raft entry's. Idle
// times, delays, lease deadlines and new stream IDs use it. Expiry and lease cleanup always use the entry's time, because replicas clean up
// at different moments.
func (st *Store) CommandTime() proto.Stamp {
	if at := st.ScriptTime; at != (proto.Stamp{}) && at.Cluster <= st.Stamp.Cluster {
		return at
	}
	return st.Stamp
}

// ReplyBudget returns the current command's reply budget. usedUp is set if earlier commands in its transaction have spent all of it.
func (st *Store) ReplyBudget() (room *proto.ReplyBudget, usedUp bool) {
	if st.ExecBudget == nil {
		return &proto.ReplyBudget{Left: proto.AnswerBytes}, false
	}
	return st.ExecBudget, st.ExecBudget.NonEmpty && st.ExecBudget.Left <= 0
}

// ScanLimit returns how many unacknowledged messages one command may skip while it looks for a message to deliver. The next command resumes
// there. Below feature level 3 a group has too few such messages to need a limit.
func (st *Store) ScanLimit() int {
	if st.Level < feature.Level3 {
		return math.MaxInt
	}
	return st.Config.ScanLimit
}

// RecoverySkip is how far forced recovery advances the counters. It exceeds the numbers that a lost log tail can have allocated.
const RecoverySkip = 1 << 32
