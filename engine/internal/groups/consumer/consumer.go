// Package consumer has the named consumers of one group, which only the Valkey protocol creates.
//
// A message names its owner by number. Number 0 stands for all clients of the queue protocol, and has no Consumer.
// Times are in milliseconds of wall-clock time. change.go has all that changes replicated state.
package consumer

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// Nobody stands for the owner of the pending messages that were released, or whose HTTP lease has run out.
const Nobody = math.MaxUint32

// A Consumer is one named consumer. The zero value stands for the queue protocol.
type Consumer struct {
	name string
	// active is -1 until the first delivery.
	seen, active int64
	// polled is the time of the last empty read that this node answered without a log entry. It is not replicated.
	polled        int64
	pending       int
	number        uint32
	dirty, stored bool
}

// Number returns the number by which messages name the consumer.
func (c *Consumer) Number() uint32 { return c.number }

// Pending counts the messages that the consumer owns, as of the group's last fold.
func (c *Consumer) Pending() int { return c.pending }

// seenEvery is how often an empty read refreshes the replicated time at which a consumer was last seen. Applications
// delete consumers that look idle, along with their pending entries.
const seenEvery = 60_000

// Poll records an empty read that this node answers without a log entry. It returns false instead if the read must be
// applied.
func (c *Consumer) Poll(wall int64) bool {
	if wall-c.seen >= seenEvery {
		return false
	}
	c.polled = wall
	return true
}

func (c *Consumer) appendRow(b []byte) []byte {
	b = codec.AppendBytes(append(b, store.RowVersion), c.name)
	return codec.AppendVarint(codec.AppendVarint(b, c.seen), c.active)
}

// Set holds the consumers of one group.
type Set struct {
	byName   map[string]*Consumer
	byNumber map[uint32]*Consumer
	// gone lists the deleted consumers whose rows the next checkpoint deletes.
	gone       []uint32
	lastNumber uint32
	dirty      bool
}

// Len counts the consumers.
func (s *Set) Len() int { return len(s.byName) }

// Named returns a consumer, or nil.
func (s *Set) Named(name string) *Consumer { return s.byName[name] }

// Has reports whether a consumer has the number.
func (s *Set) Has(number uint32) bool { return s.byNumber[number] != nil }

// LastNumber returns the number of the newest consumer, which may have been deleted, or 0. No number is used twice.
func (s *Set) LastNumber() uint32 { return s.lastNumber }

// NameOf returns the name that belongs to a number, or "" if that consumer has been deleted.
func (s *Set) NameOf(number uint32) string {
	if number == 0 {
		return proto.HTTPConsumer
	}
	if c := s.byNumber[number]; c != nil {
		return c.name
	}
	return ""
}

// PendingByNumber returns Consumer.Pending of the consumers that own a message, and the total.
func (s *Set) PendingByNumber() (counts map[uint32]uint64, total int) {
	counts = make(map[uint32]uint64)
	for number, c := range s.byNumber {
		if c.pending != 0 {
			counts[number] = uint64(c.pending)
			total += c.pending
		}
	}
	return counts, total
}

// Describe describes the consumers in the order of their names, given the messages that each number owns. It includes
// the queue protocol while that owns any.
func (s *Set) Describe(pending map[uint32]uint64, wall int64) (infos []proto.ConsumerInfo) {
	names := order.SortedKeys(s.byName)
	for _, name := range names {
		c := s.byName[name]
		seen := max(c.seen, c.polled)
		info := proto.ConsumerInfo{Name: name, Pending: pending[c.number], SeenAt: seen, ActiveAt: c.active,
			Idle: max(wall-seen, 0), Inactive: -1}
		if c.active >= 0 {
			info.Inactive = max(wall-c.active, 0)
		}
		infos = append(infos, info)
	}
	if pending[0] > 0 {
		i, _ := slices.BinarySearch(names, proto.HTTPConsumer)
		infos = slices.Insert(infos, i,
			proto.ConsumerInfo{Name: proto.HTTPConsumer, Pending: pending[0], SeenAt: wall, ActiveAt: wall})
	}
	return infos
}

// Dirty reports whether the set has changed since MarkClean.
func (s *Set) Dirty() bool { return s.dirty }

func (s *Set) numbers() []uint32 {
	if len(s.byNumber) == 0 {
		return nil
	}
	return slices.Sorted(maps.Keys(s.byNumber))
}

// AppendHash appends all consumers in their canonical form. drain may empty the buffer.
func (s *Set) AppendHash(b []byte, drain func([]byte) []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(s.byNumber)))
	for _, number := range s.numbers() {
		b = drain(s.byNumber[number].appendRow(binary.AppendUvarint(b, uint64(number))))
	}
	return b
}
