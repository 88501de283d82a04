// Package tracking decides when a client with CLIENT TRACKING is told that a key has changed.
//
// An invalidation must not overtake a reply with the old value. So a command pins its keys until its
// reply is output, and a change of a pinned key is sent right after that reply. Any other change is
// sent at once.
package tracking

import (
	"cmp"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
)

// Access is how a command uses a key.
type Access uint8

const (
	// Write only pins the key. Read also lets the client cache it.
	Write Access = iota
	Read
	// Volatile is a read whose changes are not reported, so it is invalidated right after the reply.
	Volatile
	// All invalidates every key after the reply.
	All
)

// KeyBytes is the memory of each key that Len counts.
const KeyBytes = 24

// Table holds the keys of one client. It is safe for concurrent use.
type Table struct {
	// Broadcast is set if the client may have cached any key. It never changes.
	Broadcast bool

	mu sync.Mutex
	// cached has the hashes of the keys that the client has read since they last changed.
	cached map[uint64]struct{}
	pins   map[string]pin
	// uses belong to the commands in flight, in their order. flushes counts those with All.
	uses    []use
	flushes int
}

type pin struct {
	count   int
	changed bool
}

type use struct {
	command uint64
	key     string
	access  Access
}

var seed = maphash.MakeSeed()

// Len returns the most keys that are tracked when the commands in flight have their replies.
func (t *Table) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.cached) + len(t.pins)
}

// Use records a key of a command. Commands are numbered in the order of their replies. Except with
// Volatile, the command must not have begun.
func (t *Table) Use(command uint64, key string, access Access) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.uses = slices.Insert(t.uses, t.upTo(command), use{command, key, access})
	if access == All {
		t.flushes++
		return
	}
	if t.pins == nil {
		t.pins = map[string]pin{}
	}
	p := t.pins[key]
	t.pins[key] = pin{p.count + 1, p.changed || access == Volatile}
}

// upTo returns the number of uses by a command and the earlier ones.
func (t *Table) upTo(command uint64) int {
	n, _ := slices.BinarySearchFunc(t.uses, command+1, func(u use, next uint64) int { return cmp.Compare(u.command, next) })
	return n
}

// Changed records a change, and reports whether the client must be told now.
func (t *Table) Changed(key string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p, pinned := t.pins[key]; pinned {
		t.pins[strings.Clone(key)] = pin{p.count, true}
		return false
	}
	return t.forget(key)
}

// ChangedAll is Changed for every key.
func (t *Table) ChangedAll() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, p := range t.pins {
		t.pins[key] = pin{p.count, true}
	}
	t.cached = nil
	return t.flushes == 0
}

// forget stops tracking a key, and reports whether the client may have cached it.
func (t *Table) forget(key string) bool {
	h := maphash.String(seed, key)
	_, cached := t.cached[h]
	delete(t.cached, h)
	return cached || t.Broadcast
}

// Replied ends a command and the earlier ones, and returns what to invalidate after their replies.
func (t *Table) Replied(command uint64) (keys []string, all bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ended := t.uses[:t.upTo(command)]
	for _, u := range ended {
		if (u.access == Read || u.access == Volatile) && !t.Broadcast {
			if t.cached == nil {
				t.cached = map[uint64]struct{}{}
			}
			t.cached[maphash.String(seed, u.key)] = struct{}{}
		}
	}
	for _, u := range ended {
		if u.access == All {
			t.flushes, all = t.flushes-1, true
			continue
		}
		p := t.pins[u.key]
		if p.changed && t.forget(u.key) {
			keys = append(keys, u.key)
		}
		t.pins[u.key] = (pin{p.count - 1, p.changed})
		if p.count == 1 {
			delete(t.pins, u.key)
		}
	}
	t.uses = t.uses[len(ended):]
	if len(t.uses) == 0 {
		t.uses, t.pins = nil, nil
	}
	if all {
		keys, t.cached = nil, nil
	}
	return keys, all
}
