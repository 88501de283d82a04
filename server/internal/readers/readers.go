// Package readers remembers what a node's clients have asked to read, so that `tercet doctor` can find the messages that nobody
// asks for. The replicated state does not tell: neither XREAD nor an empty receive leaves a trace there.
package readers

import (
	"hash/maphash"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// A Table is a Bloom filter of times. Its size is fixed, so with tens of thousands of subjects it may report a read that did not
// happen, but it never forgets one. The zero value is empty, and it is safe for concurrent use.
type Table struct {
	// slots hold values of clock.
	slots [1 << 16]atomic.Uint32
}

// A subject is what a client reads. A plain stream read has no group, and a receive of all deployments no deployment.
type subject struct{ topic, group, deployment string }

// anyPinned stands for the receives that name any deployment. It is not a valid name.
const anyPinned = "*"

var (
	seed    = maphash.MakeSeed()
	started = time.Now()
)

// clock counts seconds from 1.
func clock() uint32 { return uint32(time.Since(started)/time.Second) + 1 }

func (t *Table) slotsOf(s subject) [2]*atomic.Uint32 {
	hash := maphash.Comparable(seed, s)
	return [2]*atomic.Uint32{&t.slots[uint16(hash)], &t.slots[uint16(hash>>16)]}
}

func (t *Table) note(s subject) {
	now := clock()
	for _, slot := range t.slotsOf(s) {
		if slot.Load() < now {
			slot.Store(now)
		}
	}
}

// secondsSince returns the age of the last read of any of the subjects, or nil if there was none.
func (t *Table) secondsSince(subjects ...subject) *uint32 {
	var last uint32
	for _, s := range subjects {
		slots := t.slotsOf(s)
		last = max(last, min(slots[0].Load(), slots[1].Load()))
	}
	if last == 0 {
		return nil
	}
	return new(clock() - last)
}

// NoteReceive records an HTTP receive.
func (t *Table) NoteReceive(topic, group, deployment string) {
	t.note(subject{topic, group, deployment})
	if deployment != "" {
		t.note(subject{topic, group, anyPinned})
	}
}

// NoteQuery records a Valkey client's query if it reads a stream's entries.
func (t *Table) NoteQuery(q *proto.Query) {
	switch {
	case q.Kind == proto.QueryStreamRange:
		t.note(subject{topic: q.Topic})
	case q.Kind == proto.QueryStreamRead && q.Stream != nil:
		for _, s := range q.Stream.Streams {
			t.note(subject{topic: s.Key})
		}
	}
}
