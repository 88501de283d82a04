package swarm

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/test/harness"
)

// pending is the outcome of a change that is confirmed, and that some cells lack until the next heal.
const pending harness.Outcome = "pending"

// A config holds the values that each setting was given. A list counts as its length.
type config map[string]*changes

type changes struct {
	values []uint64
	// confirmed is the index of the last confirmed value, and inForce of the last that all cells have.
	confirmed, inForce int
}

// values returns the values that a setting may have.
func (c config) values(name string) []uint64 {
	if c[name] == nil {
		return []uint64{0}
	}
	return c[name].values[c[name].inForce:]
}

func (c config) set(name string, value uint64, o harness.Outcome) {
	if o == harness.No {
		return
	}
	s := cmp.Or(c[name], &changes{values: []uint64{0}})
	c[name], s.values = s, append(s.values, value)
	if o != harness.Unknown {
		s.confirmed = len(s.values) - 1
	}
	if o == harness.OK {
		s.inForce = s.confirmed
	}
}

// converge records that no cell is pending.
func (c config) converge() {
	for _, s := range c {
		s.inForce = s.confirmed
	}
}

// rewind lets each setting have any of its earlier values.
func (c config) rewind() {
	for _, s := range c {
		s.confirmed, s.inForce = 0, 0
	}
}

func (c config) reset(o harness.Outcome) {
	for name := range c {
		c.set(name, 0, o)
	}
}

func (c config) may(name string) bool { return slices.Max(c.values(name)) > 0 }

// limit returns the loosest value of a setting for which zero is no limit.
func (c config) limit(name string) uint64 {
	if slices.Min(c.values(name)) == 0 {
		return 0
	}
	return slices.Max(c.values(name))
}

func number(v settings.Value) uint64 { return v.N + uint64(len(v.Names)) }
