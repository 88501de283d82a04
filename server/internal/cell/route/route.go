// Package route defines where a topic lives, and which cell a key belongs to. It does no I/O.
package route

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"regexp"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/server/internal/cell/desired"
	"tercet.dev/tercet/server/wire"
)

// Cell is a cell's number. Numbers are not reused.
type Cell = uint16

// Root is the first cell. It holds the configuration, the Valkey keyspace and every topic without a route.
const Root Cell = 0

// Placement says which cells take a topic's new messages.
type Placement struct {
	// Open is sorted, and includes Home.
	Open []Cell `json:"open"`
	Home Cell   `json:"home"`
	// Keys is wire.KeysHome, wire.KeysIdempotency or wire.KeysHashed.
	Keys string `json:"keys"`
}

// In returns the placement in one cell.
func In(c Cell) Placement { return Placement{Open: []Cell{c}, Home: c, Keys: wire.KeysHome} }

// Over returns a placement over the given cells. It keeps p's home cell if that is among them.
func (p Placement) Over(cells []Cell, keys string) Placement {
	cells = Union(cells)
	if len(cells) == 1 {
		return In(cells[0])
	}
	if !slices.Contains(cells, p.Home) {
		p.Home = cells[0]
	}
	return Placement{Open: cells, Home: p.Home, Keys: keys}
}

// Equal reports whether two placements are the same.
func (p Placement) Equal(q Placement) bool {
	return p.Home == q.Home && p.Keys == q.Keys && slices.Equal(p.Open, q.Open)
}

// Owner returns the cell of a message that has at least one of the two keys.
func (p Placement) Owner(messageKey, idempotencyKey string) Cell {
	switch {
	case p.Keys == wire.KeysHashed && messageKey != "":
		return p.Hash(messageKey)
	case p.Keys != wire.KeysHome && idempotencyKey != "":
		return p.Hash(idempotencyKey)
	}
	return p.Home
}

// Hash is rendezvous hashing, so that adding or removing a cell moves only that cell's keys. Stored routes depend on it: it must never
// change.
func (p Placement) Hash(key string) (owner Cell) {
	var pair [10]byte
	binary.LittleEndian.PutUint64(pair[:], xxhash.Sum64String(key))
	var best uint64
	for _, c := range p.Open {
		binary.LittleEndian.PutUint16(pair[8:], c)
		if score := xxhash.Sum64(pair[:]); score >= best {
			best, owner = score, c
		}
	}
	return owner
}

// MovesMessageKeys reports whether some message key has another cell in q than in p.
func (p Placement) MovesMessageKeys(q Placement) bool {
	if p.Keys == wire.KeysHashed || q.Keys == wire.KeysHashed {
		return p.Keys != q.Keys || !slices.Equal(p.Open, q.Open)
	}
	return p.Home != q.Home
}

// Past is an earlier placement whose keys may still matter.
type Past struct {
	Placement
	// Epoch is the last epoch in which it took messages.
	Epoch uint64 `json:"epoch"`
	// Sealed is set once all its cells refuse that epoch. Only the newest Past can be unsealed.
	Sealed bool `json:"sealed,omitempty"`
	// Idempotent has the cells that may still hold its idempotency keys, and Keyed those that may still hold its messages whose message
	// keys have moved, each with the cell's cluster time at which that ends. They are set with Sealed.
	Idempotent map[Cell]int64 `json:"idempotent,omitempty"`
	Keyed      map[Cell]int64 `json:"keyed,omitempty"`
}

// MayHold reports whether a cell may hold, or still accept, idempotency keys of this placement.
func (p *Past) MayHold(c Cell) bool {
	_, held := p.Idempotent[c]
	return held || !p.Sealed
}

// Change is a change of placement that has been recorded and is not complete.
type Change struct {
	To     Placement `json:"to"`
	Reason string    `json:"reason"`
	// Announced is set once the new cells have the topic and are listed as holders.
	Announced bool `json:"announced,omitempty"`
	// Added are the cells that became holders for this change.
	Added []Cell `json:"added,omitempty"`
}

// Route is a topic's document in the table of routes. Only the root changes it. A Route in a view is immutable.
type Route struct {
	Topic string `json:"topic"`
	// Version rises with every write. It orders copies, and numbers the commands that the root sends to the holders.
	Version uint64 `json:"version"`
	// Epoch rises when publishes by the previous route must be refused.
	Epoch uint64 `json:"epoch"`
	Placement
	// Draining cells hold the topic and take no new messages.
	Draining []Cell `json:"draining,omitempty"`
	Past     []Past `json:"past,omitempty"`
	// Managed is set if the topic may have a seal. Its settings and groups then change only through the root.
	Managed bool `json:"managed,omitempty"`
	// Frozen makes publishes wait.
	Frozen   bool      `json:"frozen,omitempty"`
	Pinned   bool      `json:"pinned,omitempty"`
	Change   *Change   `json:"change,omitempty"`
	Commands []Command `json:"commands,omitempty"`
	// SettingsLost refuses publishes until the topic is configured again. It is set when a route without
	// a desired state loses the only cells that had its settings.
	SettingsLost bool `json:"settingsLost,omitempty"`
	// Desired is nil until the route is first managed, and in a route of 0.3.0 until that is migrated.
	Desired *desired.Topic `json:"desired,omitempty"`
	// Reason and ChangedAt describe the last change of placement.
	Reason    string    `json:"reason,omitempty"`
	ChangedAt time.Time `json:"changedAt,omitzero"`
}

var topicName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,256}$`)

// ValidTopic reports whether a topic can have a route. Other names can be used only over Valkey.
func ValidTopic(name string) bool { return topicName.MatchString(name) }

// Default is the route of every topic that has none. Its Topic is empty.
var Default = &Route{Placement: In(Root)}

// Clone returns a deep copy.
func (r *Route) Clone() *Route {
	rest, clone := *r, new(Route)
	rest.Desired = nil            // it can be large
	raw, _ := json.Marshal(&rest) // a Route is plain data
	_ = json.Unmarshal(raw, clone)
	clone.Desired = r.Desired.Clone()
	return clone
}

// Since returns the route for a reader that has that version; see desired.Topic.Since.
func (r *Route) Since(version uint64) *Route {
	delta := *r
	delta.Desired = r.Desired.Since(version)
	return &delta
}

// Holders returns the open and the draining cells, sorted. The caller must not modify the result.
func (r *Route) Holders() []Cell {
	if len(r.Draining) == 0 {
		return r.Open
	}
	return Union(r.Open, r.Draining)
}

// Holds reports whether a cell is open or draining.
func (r *Route) Holds(c Cell) bool {
	return slices.Contains(r.Open, c) || slices.Contains(r.Draining, c)
}

// Unsealed returns the earlier placement that may still take messages, or nil.
func (r *Route) Unsealed() *Past {
	if n := len(r.Past); n > 0 && !r.Past[n-1].Sealed {
		return &r.Past[n-1]
	}
	return nil
}

// Unfinished reports whether the root has work left for this route.
func (r *Route) Unfinished() bool {
	return r.Change != nil || r.Desired.Fenced() || len(r.Commands) > 0 || r.Unsealed() != nil
}

// Unused reports whether the route says no more than Default, so that it can be freed.
func (r *Route) Unused() bool { return !r.Managed && !r.Pinned && r.Change == nil }

// Release gives the topic back to the root in the next version, as if it had never had a route.
func (r *Route) Release() {
	state := cmp.Or(r.Desired, new(desired.Topic))
	state.Release(r.Version + 1)
	if !r.ChangedAt.IsZero() { // otherwise a refused change may be the cause
		state.Released = state.Version
	}
	*r = Route{Topic: r.Topic, Version: r.Version, Epoch: r.Epoch + 1, Placement: In(Root), Pinned: r.Pinned, Desired: state}
}

// SplitsKeys reports whether stored messages with the same message key may be in different cells.
func (r *Route) SplitsKeys() bool {
	return slices.ContainsFunc(r.Past, func(p Past) bool { return len(p.Keyed) > 0 || !p.Sealed && p.MovesMessageKeys(r.Placement) })
}

// Uses reports whether the route names one of the cells as a holder or as the destination of a change.
func (r *Route) Uses(cells []Cell) bool {
	return slices.ContainsFunc(cells, func(c Cell) bool { return r.Holds(c) || r.Change != nil && slices.Contains(r.Change.To.Open, c) })
}

// Forget takes cells that are lost out of the route, and abandons a change. The keys of the other cells stay where they are.
func (r *Route) Forget(lost []Cell) {
	r.Draining = Without(r.Draining, lost...)
	open := Without(r.Open, lost...)
	if len(open) == 0 {
		open = append(r.Draining[:len(r.Draining):len(r.Draining)], Root)[:1]
	}
	r.Placement, r.Draining = r.Over(open, r.Keys), Without(r.Draining, open...)
	r.Epoch, r.Change, r.Frozen = r.Epoch+1, nil, false
	for _, p := range r.Past {
		for _, c := range lost {
			delete(p.Idempotent, c)
			delete(p.Keyed, c)
		}
	}
}

// Union returns the cells of all lists, sorted and each once.
func Union(lists ...[]Cell) []Cell {
	all := slices.Concat(lists...)
	slices.Sort(all)
	return slices.Compact(all)
}

// Without returns the cells of a list that are not in another.
func Without(list []Cell, others ...Cell) []Cell {
	return slices.DeleteFunc(slices.Clone(list), func(c Cell) bool { return slices.Contains(others, c) })
}

// offsetBits is the width of an offset or upload ID within a cell. The cell's number is above it, and the sum fits a JSON number.
const offsetBits = 44

// Qualify returns an offset or upload ID of a cell in the form that is unique in the installation. Those of the root stay as they are.
func Qualify(c Cell, n uint64) uint64 { return uint64(c)<<offsetBits | n }

// Split is the inverse of Qualify.
func Split(qualified uint64) (c Cell, n uint64) {
	return Cell(min(qualified>>offsetBits, 1<<16-1)), qualified & (1<<offsetBits - 1)
}
