package budget

import (
	"math"

	"tercet.dev/tercet/internal/sys/headroom"
)

// Cost is the memory that a request is about to allocate, with the copies that cannot be refused later. Callers know sizes, and only this
// file knows how often they are copied.
type Cost int64

// Step is how much a request may allocate without a grant.
const Step = headroom.Step

const (
	// replyCopies is how often the client's node holds a reply: as a result, and in RESP.
	replyCopies = 2
	// nameBytes is about the most memory that a key or channel of a client takes beside its text.
	nameBytes = 512
	// topicBytes is the memory of a new topic with its first block.
	topicBytes = 1 << 10
)

type size interface{ ~int | ~int64 }

// Buffer is the cost of one allocation.
func Buffer[N size](n N) Cost { return Cost(n) }

// Append is the cost of adding n bytes to a buffer that then has total bytes, and of the next copy of those n.
func Append(total, n int) Cost { return Cost(total + n) }

// Reply is the cost of reading n bytes and encoding them.
func Reply[N size](n N) Cost { return replyCopies * Cost(n) }

// Entries is the cost of encoding n bytes of stream entries, in a buffer that is copied as it grows by a quarter.
func Entries[N size](n N) Cost { return Cost(n) * 9 / 4 }

// StoredEntries is Entries for those that must be loaded first.
func StoredEntries(n int64) Cost { return Buffer(n) + Entries(n) }

// Upload is the leader's cost of loading an uploaded command, and of the rows that it writes.
func Upload(n int64) Cost { return 2 * Cost(n) }

// Write is the cost of a command of n bytes from the socket to the store: it is held twice as input, as an upload and as changes.
func Write(n int64) Cost { return 6 * Cost(n) }

// Changes is what a transaction has written.
type Changes struct{ RowBytes, StreamBytes, NewTopics int }

// OnLeader is the cost of proposing and applying the changes beside the transaction that holds them.
func (c Changes) OnLeader() Cost { return Cost(c.RowBytes + 2*c.StreamBytes + c.NewTopics*topicBytes) }

// OnVoter is the cost of applying the changes. A voter holds rows as the delta and in the checkpoint's batch. It holds stream commands as
// uploaded, in their blocks, and on their way to a pack.
func (c Changes) OnVoter() Cost { return c.OnLeader() + Cost(c.RowBytes+c.StreamBytes) }

// ReplyBytesMax returns the size of the largest Reply that the voter has room for.
func (v Voter) ReplyBytesMax() int64 { return largest(v.Status, replyCopies) }

// DeliveryBytesMax returns a size of StoredEntries that this process has room for, with a margin.
func DeliveryBytesMax() int64 { return largest(headroom.Current(), 4) }

func largest(s headroom.Status, copies int64) int64 {
	if s.Limit == 0 {
		return math.MaxInt64
	}
	return s.Room() / copies
}
