package settings

import (
	"cmp"
	"time"

	"tercet.dev/tercet/internal/limits"
)

// OutliveDelay returns the retention of a message that has a delay and names no retention. usual is the
// topic's default, or 0 for none. The topic's RetentionMax still applies.
func OutliveDelay(usual, delay time.Duration) time.Duration {
	if usual == 0 {
		return 0
	}
	return max(usual, delay+min(usual, limits.RetentionAfterDelay))
}

// Retention returns how long a topic keeps a message of the queue protocol. named is the message's own retention, or 0.
func Retention(t *Topic, named, delay time.Duration) time.Duration {
	retention := cmp.Or(named, OutliveDelay(cmp.Or(t.RetentionDefault, limits.RetentionDefault), delay))
	return min(retention, cmp.Or(t.RetentionMax, retention))
}

const parkedUndeliveredName = "parkedUndeliveredBytesMax"

// ParkedUndeliveredMax returns a group's limit on the bytes of dead letters that were never delivered.
func ParkedUndeliveredMax(g *Group) uint64 {
	return cmp.Or(g.Extra.Get(parkedUndeliveredName).N, limits.ParkedUndeliveredBytesDefault)
}
