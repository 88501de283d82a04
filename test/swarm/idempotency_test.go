package swarm

import (
	"fmt"
	"slices"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
	"tercet.dev/tercet/test/harness"
)

// deduplication is what removes a message that repeats an idempotency key.
const deduplication = "deduplication"

// chooseIdempotencyKey gives a new message a fresh key, the newest key again, or the named one, and
// finds its original.
func (t *model) chooseIdempotencyKey(m *message, how string) {
	switch how {
	case "":
		return
	case "generated":
		m.once = cellhttp.GenerateKey()
	case "new", "again":
		m.once = fmt.Sprint("once-", m.number)
	case "k1", "k2":
		m.once = how + "-" + m.key // only a spread topic scopes it to the message key
	default:
		m.once = how
	}
	for _, old := range t.messages {
		if how == "again" && old.once != "" && old.deployment == m.deployment && old.key == m.key {
			m.once = old.once
		}
	}
	for _, old := range t.messages {
		free := old.outcome == harness.No || old.removed == "purge" || old.removed == "topic's deletion"
		if old.once == m.once && old.deployment == m.deployment && !free {
			m.original = old
			return
		}
	}
}

// holdsKey reports whether a repeat of the message's idempotency key must be dropped.
func (t *model) holdsKey(m *message) bool {
	return m.once != "" && m.stored() && len(m.excuses) == 0 && !t.mayHaveExpired(m)
}

// republish repeats the oldest, a middle and the newest idempotency key that is still in force.
func (a *app) republish() {
	holders := slices.DeleteFunc(slices.Clone(a.messages), func(m *message) bool { return !a.holdsKey(m) })
	if len(holders) > 3 {
		holders = []*message{holders[0], holders[len(holders)/2], holders[len(holders)-1]}
	}
	for _, m := range holders {
		if !a.publishOne(args{"once": m.once, "key": m.key, "deployment": m.deployment}) {
			return
		}
	}
}

// lookUpDuplicate checks a repeated publish at once, before a purge or expiry can hide a second copy.
func (a *app) lookUpDuplicate(m *message) {
	var timeline wire.Timeline
	if m.removed == deduplication && m.id != m.original.id && !a.w.isGateway() && !a.resetting &&
		a.applies("duplicate", decode(a.call("GET "+a.path()+"/messages/"+m.id, nil), &timeline)) && timeline.DuplicateOf == "" {
		a.violate("duplicate", "message %d is stored, although message %d has its idempotency key", m.number, m.original.number)
	}
}
