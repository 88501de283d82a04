package proposal

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// On a slow disk an entry costs one flush whatever its size, and a caller that misses it waits for a second. An entry there takes
// bytesPerSyncMilli of publishes for each millisecond of a sync. slowEntryBytesMax and slowEntryMessagesMax bound the work of applying it,
// and the block that a consumer reads.
const (
	bytesPerSyncMilli    = 410 << 10
	slowEntryBytesMax    = limits.EntryBytesMax / 2
	slowEntryMessagesMax = 8192
)

const replyDelayMax = 100 * time.Millisecond

// pace is the log's sync time, from which follow the size of entries and the wait for their callers.
type pace time.Duration

func (p pace) entryBytes() int {
	return int(min(max(time.Duration(p).Milliseconds()*bytesPerSyncMilli, limits.EntryBytesTarget), slowEntryBytesMax))
}

func (p pace) slow() bool { return p.entryBytes() > limits.EntryBytesTarget }

// lingerMax bounds the wait for the callers of the last entry.
func (p pace) lingerMax() time.Duration { return min(max(time.Duration(p)/2, lingerMax), 4*lingerMax) }

// replyDelay bounds how long after the apply of an entry its callers get their replies. Publishers wait for the last zone, whose flush
// follows the majority's if the nodes share a disk.
func (p pace) replyDelay(b *Batch) time.Duration {
	if !p.slow() || !slices.ContainsFunc(b.ops, func(o *command.Op) bool { return o.Is(trait.Appends) }) {
		return 0
	}
	return min(2*time.Duration(p), replyDelayMax)
}

// callersReplied ends the replyDelay.
func (c *batcher) callersReplied() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pace.slow() && c.lingerOps > 0 && time.Until(c.lingerUntil) > c.pace.lingerMax() {
		c.lingerUntil = time.Now().Add(c.pace.lingerMax())
		c.Wake()
	}
}

// entrySize measures an entry while it is gathered.
type entrySize struct{ publishBytes, otherBytes, messages int }

// add counts a command, and reports whether the entry can take it.
func (s *entrySize) add(o *command.Op, p pace) bool {
	empty, n := s.publishBytes+s.otherBytes == 0, len(o.Bytes)+o.Tag.Size()+proto.EntryOverhead
	if o.Is(trait.Appends) {
		s.publishBytes, s.messages = s.publishBytes+n, s.messages+o.Messages
	} else {
		s.otherBytes += n
	}
	total := s.publishBytes + s.otherBytes
	return empty || total <= limits.EntryBytesTarget ||
		total <= p.entryBytes() && s.otherBytes <= limits.EntryBytesTarget && s.messages <= slowEntryMessagesMax
}
