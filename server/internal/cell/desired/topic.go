// Package desired defines the desired state of a topic that has a route. It does no I/O.
//
// Each part of the state has the version of the route that last changed it, and a cell's seal has the
// version that the cell has reached. The parts with higher versions are thus all that a cell lacks,
// however long it was away.
package desired

import (
	"maps"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/codec"
)

// Positions has a stream ID for each of some cells.
type Positions = map[uint16]proto.StreamID

// Topic is the desired state of a topic.
type Topic struct {
	Version uint64 `json:"version"`
	// Mode is seal.Serving, seal.Fenced or seal.Released.
	Mode seal.Mode `json:"mode"`
	// Changed is the version of Settings, or 0 if the topic is not known to exist.
	Changed  uint64 `json:"changed,omitempty"`
	Settings []byte `json:"settings,omitempty"`
	// Deleted is the version that began this generation of the topic, and Purged that of the last purge.
	Deleted uint64 `json:"deleted,omitempty"`
	Purged  uint64 `json:"purged,omitempty"`
	// Released is the last version at which a deletion released a route of this name that had left the
	// first cell.
	Released uint64 `json:"released,omitempty"`
	// Groups are sorted by name.
	Groups []*Group `json:"groups,omitempty"`
	// Checksum is the Sum of all groups. With 0, as up to 0.4.0, they are stored in the route's document.
	Checksum uint64 `json:"checksum,omitempty"`
	// Tombstones are the last deletions of groups, oldest first.
	Tombstones []Tombstone `json:"tombstones,omitempty"`
	// Joined has the version at which each holder became one.
	Joined map[uint16]uint64 `json:"joined,omitempty"`
	// Published and Bytes are the counters of the cells that have left the route.
	Published uint64 `json:"published,omitempty"`
	Bytes     uint64 `json:"bytes,omitempty"`
	// Shares are the latest terms of those sums, oldest first.
	Shares []Share `json:"shares,omitempty"`
}

// A Tombstone records the deletion of a group.
type Tombstone struct {
	Name    []byte `json:"name"`
	Version uint64 `json:"version"`
}

// Clone returns a copy that can be changed, or nil for nil. It shares the groups, maps and encoded values,
// which are only ever replaced.
func (t *Topic) Clone() *Topic {
	if t == nil {
		return nil
	}
	c := *t
	c.Groups, c.Tombstones, c.Shares = slices.Clone(t.Groups), slices.Clone(t.Tombstones), slices.Clone(t.Shares)
	return &c
}

// Active reports whether t is in force. It is false for nil, and once the route has been released.
func (t *Topic) Active() bool { return t != nil && t.Mode != seal.Released }

// Fenced reports whether publishes wait for a destructive command. t may be nil.
func (t *Topic) Fenced() bool { return t != nil && t.Mode == seal.Fenced }

// Exists reports whether the topic is known to exist.
func (t *Topic) Exists() bool { return t.Changed != 0 }

// TopicSettings decodes Settings.
func (t *Topic) TopicSettings() proto.TopicSettings {
	if !t.Exists() {
		return proto.TopicSettings{}
	}
	return settings.ReadTopic(&codec.Reader{Rest: t.Settings})
}

// SetHolders records which cells hold the topic. A new one lacks every setting and group.
func (t *Topic) SetHolders(version uint64, holders []uint16) {
	joined := map[uint16]uint64{}
	for _, cell := range holders {
		joined[cell] = t.Joined[cell]
		if joined[cell] == 0 {
			joined[cell] = version
		}
	}
	if !maps.Equal(joined, t.Joined) {
		t.Joined, t.Version = joined, version
	}
}

// Release ends the desired state. A deletion stays, for the cells that have yet to apply it.
func (t *Topic) Release(version uint64) {
	*t = Topic{Version: version, Mode: seal.Released, Deleted: t.Deleted, Released: t.Released}
}

// Steps returns what a cell must apply if it has reached at least the version from.
func (t *Topic) Steps(topic string, cell uint16, from uint64) (steps []seal.Step) {
	add := func(version uint64, destructive bool, c proto.Command) {
		if version > from {
			steps = append(steps, seal.Step{Version: version, Destructive: destructive, Command: c.AppendTo(nil)})
		}
	}
	deleted := t.Deleted
	if cell != 0 { // the first cell can have a later topic of that name without a route
		deleted = max(deleted, t.Released)
	}
	add(deleted, true, &proto.TopicDelete{Topic: topic})
	add(t.Purged, true, &proto.Purge{Topic: topic})
	for _, g := range t.Tombstones {
		add(g.Version, true, &proto.GroupDelete{Topic: topic, Group: string(g.Name)})
	}
	joined, holds := t.Joined[cell]
	if !holds || !t.Exists() {
		return steps
	}
	add(max(t.Changed, joined), false, &proto.TopicSet{Topic: topic, Create: true, Settings: new(t.TopicSettings())})
	for _, g := range t.Groups {
		if max(g.Changed, joined) <= from {
			continue
		}
		set := proto.GroupSet{Topic: topic, Group: string(g.Name), Start: g.Start, Seek: true}
		if id, listed := g.After[cell]; listed {
			set.Start = proto.Start{Kind: proto.StartID, ID: id}
		}
		if g.Sought > joined {
			add(g.Sought, true, &set)
		}
		set.Create, set.Seek, set.Settings = true, false, new(g.GroupSettings())
		add(max(g.Changed, joined), false, &set)
		if offset, missed := g.Owed[cell]; missed && joined <= from {
			steps[len(steps)-1].Owed = &offset
		}
	}
	return steps
}
