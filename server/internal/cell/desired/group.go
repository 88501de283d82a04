package desired

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/codec"
)

// Group is the desired state of a consumer group. One in a Topic is immutable: Put a changed copy.
type Group struct {
	// Name need not be UTF-8.
	Name     []byte `json:"name"`
	Settings []byte `json:"settings"`
	// Changed is the version of the last change, Sought that of the last seek, and Limited the one at
	// which the group last went from no concurrency limit to having one.
	Changed uint64 `json:"changed"`
	Sought  uint64 `json:"sought,omitempty"`
	Limited uint64 `json:"limited,omitempty"`
	// Start is where the group begins in the cells that After does not list. It is never the end.
	Start proto.Start `json:"start,omitzero"`
	After Positions   `json:"after,omitempty"`
	// Owed has seal.Step.Owed for each holder that did not confirm the group's creation.
	Owed map[uint16]uint64 `json:"owed,omitempty"`
	// Retired has the counters of the cells that have left the route, as an encoded proto.Answer.
	Retired []byte `json:"retired,omitempty"`
	// Shares has the terms of Retired in the same form, if there are several. The Incarnation of each is
	// its Share.ID, or 0 for a sum.
	Shares []byte `json:"shares,omitempty"`

	document []byte
	hash     uint64
}

// UnmarshalJSON keeps the encoded form too.
func (g *Group) UnmarshalJSON(raw []byte) error {
	type plain Group
	g.document, g.hash = bytes.Clone(raw), xxhash.Sum64(raw)
	return json.Unmarshal(raw, (*plain)(g))
}

// GroupSettings decodes Settings.
func (g *Group) GroupSettings() proto.GroupSettings {
	return settings.ReadGroup(&codec.Reader{Rest: g.Settings})
}

func (t *Topic) find(name string) (index int, found bool) {
	return slices.BinarySearchFunc(t.Groups, []byte(name), func(g *Group, name []byte) int {
		return bytes.Compare(g.Name, name)
	})
}

// Group returns a group, or nil.
func (t *Topic) Group(name string) *Group {
	if i, found := t.find(name); found {
		return t.Groups[i]
	}
	return nil
}

// Put adds or replaces a group.
func (t *Topic) Put(g Group) {
	g.document, _ = json.Marshal(&g) // plain data
	g.hash = xxhash.Sum64(g.document)
	t.put(&g)
}

func (t *Topic) put(g *Group) {
	if i, found := t.find(string(g.Name)); found {
		t.Groups[i] = g
	} else {
		t.Groups = slices.Insert(t.Groups, i, g)
	}
}

// Size returns the size of t in JSON.
func (t *Topic) Size() (n int) {
	for _, g := range t.Groups {
		n += len(g.document) + len(",")
	}
	rest := *t
	rest.Groups = nil
	raw, _ := json.Marshal(&rest) // plain data
	return n + len(raw)
}

// Sum returns the checksum of the groups.
func (t *Topic) Sum() (sum uint64) {
	for _, g := range t.Groups {
		sum += g.hash
	}
	return sum
}

// Split reports whether each group is stored as a document of its own. t may be nil.
func (t *Topic) Split() bool { return t != nil && t.Checksum != 0 }

// Since returns t for a reader that has that version: if t is split, without the unchanged groups.
func (t *Topic) Since(version uint64) *Topic {
	if t.Split() {
		t = t.Clone()
		t.Groups = slices.DeleteFunc(t.Groups, func(g *Group) bool { return g.Changed <= version })
	}
	return t
}

// Complete takes the groups that t lacks from another version, and reports whether the checksum then
// matches. If not, t is unchanged, and must be read in full. Either may be nil.
func (t *Topic) Complete(base *Topic) bool {
	if !t.Split() || t.Sum() == t.Checksum {
		return true
	} else if base == nil {
		return false
	}
	base = base.Clone()
	for _, deleted := range t.Tombstones {
		if i, found := base.find(string(deleted.Name)); found && deleted.Version > base.Groups[i].Changed {
			base.Groups = slices.Delete(base.Groups, i, i+1)
		}
	}
	for _, g := range t.Groups {
		base.put(g)
	}
	if base.Sum() != t.Checksum {
		return false
	}
	t.Groups = base.Groups
	return true
}

// Writes returns what turns the documents of old's groups into those of t. old may be nil.
func (t *Topic) Writes(old *Topic) (writes []seal.GroupWrite) {
	var have []*Group
	if old.Split() {
		have = old.Groups
	}
	deleteWhile := func(gone func() bool) {
		for ; len(have) > 0 && gone(); have = have[1:] {
			writes = append(writes, seal.GroupWrite{Name: have[0].Name})
		}
	}
	for _, g := range t.Groups {
		deleteWhile(func() bool { return bytes.Compare(have[0].Name, g.Name) < 0 })
		if len(have) == 0 || have[0].hash != g.hash {
			writes = append(writes, seal.GroupWrite{Name: g.Name, Value: g.document})
		}
		if len(have) > 0 && bytes.Equal(have[0].Name, g.Name) {
			have = have[1:]
		}
	}
	deleteWhile(func() bool { return true })
	return writes
}
