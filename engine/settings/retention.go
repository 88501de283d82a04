package settings

import (
	"cmp"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/limits"
)

// Retention returns how long a topic keeps a message, counted from its publish, or 0 for ever. named is the
// message's own retention, or 0. usual applies if neither the message nor the topic has one.
//
// A delay above the result is not allowed.
func Retention(level uint32, t *Topic, named, usual, delay time.Duration) time.Duration {
	retention, most := cmp.Or(named, t.RetentionDefault, usual), t.RetentionMax
	switch {
	case named > 0 || retention == 0:
	case level >= feature.Level10:
		retention += delay
	case level >= feature.Level7:
		retention = max(retention, delay+min(retention, time.Hour))
	}
	if level >= feature.Level11 && most > 0 && delay <= most {
		most += delay // the maximum counts from when the message is due
	}
	if most > 0 && (retention == 0 || retention > most) {
		retention = most
	}
	if level >= feature.Level10 && delay > 0 && delay <= retention {
		return max(retention, delay+limits.RetentionAfterDelay)
	}
	return retention
}

const parkedUndeliveredName = "parkedUndeliveredBytesMax"

// ParkedUndeliveredMax returns a group's own limit on the bytes of dead letters that were never delivered, or 0.
func ParkedUndeliveredMax(g *Group) uint64 { return g.Extra.Get(parkedUndeliveredName).N }
