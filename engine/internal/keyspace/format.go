package keyspace

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
)

// A format is a way to store the keys that are not topics.
type format interface {
	// hasRows reports whether every key has rows of engine/kv.
	hasRows() bool
	holdsValue(name string, now int64) bool
	// version is State.Version for a key that is not a live topic.
	version(name string, now int64) uint64
}

func (ks *State) format() format {
	if ks.Store.Level < feature.Level3 {
		return level2{ks}
	}
	return rows{ks}
}

// HoldsValue reports whether a key that is not a topic exists.
func (ks *State) HoldsValue(name string, now int64) bool { return ks.format().holdsValue(name, now) }

// rows is the current format.
type rows struct{ ks *State }

func (rows) hasRows() bool { return true }

func (f rows) version(name string, now int64) uint64 {
	return f.ks.versionOf(name, f.ks.Stat(name, now))
}

func (f rows) holdsValue(name string, now int64) bool {
	ks := f.ks
	if ks.Store.Fork != nil {
		return slices.Contains(ks.Store.Fork.Values, name)
	}
	if ks.Mirroring { // the Valkey command that triggered this topic update has already checked the key's type
		return false
	}
	kind := ks.Stat(name, now).Kind
	return kind != kv.KindNone && kind != kv.KindStream
}
