package cell

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// This file finds the cell that already holds an idempotency key.
//
// A generated key has no owner: its first attempt goes wherever a message without a key would. A retry
// therefore asks every cell that may have it, and bars the first attempt there in case that is still on
// its way.

const (
	// firstAttemptAge is how long a first attempt may have been on its way. For that long after a change of
	// route, its retry may be in an earlier cell.
	firstAttemptAge = 2 * time.Minute
	// firstAttemptWait is how long it waits for such a cell.
	firstAttemptWait = time.Second
)

// keys are what decides a message's cell.
type keys struct {
	message     string
	idempotency seal.Key
	// generated is set if one of Tercet's clients has made up the idempotency key.
	generated bool
	// origin is set if the idempotency key is the publish ID and position of a message from another region.
	origin bool
}

// owned reports whether the message must go to one particular cell.
func (k keys) owned() bool { return k.message != "" || k.idempotency.Key != "" && !k.generated }

func (k keys) owner(p route.Placement) route.Cell { return p.Owner(k.message, k.idempotency.Key) }

// candidates returns the cells in which a placement may have stored the message.
func (k keys) candidates(p route.Placement) []route.Cell {
	if k.owned() {
		return []route.Cell{k.owner(p)}
	}
	return p.Open
}

func keysOf(m *proto.NewMessage) keys {
	k := keys{idempotency: seal.Key{Deployment: m.Deployment, Key: m.Key}}
	for _, h := range m.Headers {
		if h.Name == proto.HeaderKey || h.Name == proto.HeaderConcurrencyKey {
			k.message = h.Value
		}
		k.origin = k.origin || h.Name == limits.OriginHeader && h.Value == m.Key
	}
	return k
}

// A question asks one cell for the idempotency keys of the messages with these indexes.
type question struct {
	target
	indexes []int
	keys    []seal.Key
	// bar is set if the cell still takes first attempts, and needed unless it has only those.
	bar, needed bool
}

// questions returns what must be asked before the messages go to their targets.
func (x *publish) questions(rt *route.Route, all []keys, targets []target) (questions []question) {
	ask := func(to target, i int) {
		at := slices.IndexFunc(questions, func(q question) bool { return q.target == to })
		if at < 0 {
			at, questions = len(questions), append(questions, question{target: to})
		}
		q := &questions[at]
		q.indexes, q.keys = append(q.indexes, i), append(q.keys, all[i].idempotency)
		q.bar, q.needed = q.bar || to.epoch == rt.Epoch && to != targets[i], q.needed || !x.isNew(all[i])
	}
	for i, k := range all {
		if k.idempotency.Key == "" || x.firstOf(k) && x.r.node.WallTime().Sub(rt.ChangedAt) > firstAttemptAge {
			continue
		}
		for n := range rt.Past {
			for _, cell := range k.candidates(rt.Past[n].Placement) {
				if cell != targets[i].cell && rt.Past[n].MayHold(cell) {
					ask(target{cell, rt.Past[n].Epoch}, i)
				}
			}
		}
		if k.generated && !x.firstOf(k) {
			for _, cell := range k.candidates(rt.Placement) {
				ask(target{cell, rt.Epoch}, i)
			}
		}
	}
	return questions
}

// firstOf reports whether a message is the first attempt with a generated key. While two placements take
// messages, a retry might not find it, so it is treated as a retry itself.
func (x *publish) firstOf(k keys) bool { return k.generated && x.first && x.route.Unsealed() == nil }

// isNew reports whether no earlier request can have stored a message's idempotency key by an earlier route.
func (x *publish) isNew(k keys) bool {
	return x.firstOf(k) || k.origin && x.route.Unsealed() == nil && (!network.RequestOf(x.ctx).Repeated || x.sameEpoch(k.idempotency.Key))
}

func (x *publish) ask(q question) (seal.State, error) {
	n, timeout := x.r.net, rerouteMax
	if !q.needed {
		timeout = firstAttemptWait
		if !n.Up(q.cell) {
			return seal.State{}, network.Unavailable(q.cell)
		}
	}
	ctx, cancel := context.WithTimeout(x.ctx, timeout)
	defer cancel()
	if q.bar {
		bar := seal.Command{Op: seal.Bar, Topic: x.topic, Inner: []byte(seal.EncodeKeys(q.keys))}
		if _, err := n.Propose(ctx, q.cell, raft.Proposal{Command: bar.Encode()}); err != nil {
			return seal.State{}, err
		}
	}
	return n.Seal(ctx, q.cell, x.topic, q.keys...)
}

// lookUp directs each message whose idempotency key is held to the cell that holds it. There it is a
// duplicate, which a seal lets through. sealed is false if an earlier owner still takes new messages.
func (x *publish) lookUp(rt *route.Route, all []keys, targets []target) (sealed bool, err error) {
	questions := x.questions(rt, all, targets)
	if questions == nil {
		return true, nil
	}
	found := make([]bool, len(all))
	// A retry that is about to fail for a cell that is down must not bar its first attempt, which can still succeed at a slow node.
	bars := slices.ContainsFunc(questions, func(q question) bool { return q.bar })
	if bars && slices.ContainsFunc(questions, func(q question) bool { return q.needed && !x.r.net.Up(q.cell) }) {
		unbarred := slices.Clone(questions)
		for i := range unbarred {
			unbarred[i].bar = false
		}
		sealed, err = x.askAll(rt, unbarred, all, targets, found)
		if !sealed || !slices.Contains(found, false) {
			return sealed, err
		}
	}
	return x.askAll(rt, questions, all, targets, found)
}

// askAll is one round of lookUp. It sets found for the messages whose idempotency keys are held.
func (x *publish) askAll(rt *route.Route, questions []question, all []keys, targets []target, found []bool) (sealed bool, err error) {
	states, failures := network.Each(questions, x.ask)
	for i, q := range questions {
		if past := rt.Unsealed(); failures[i] == nil && past != nil && q.epoch == past.Epoch && states[i].Epoch <= q.epoch {
			return false, nil
		}
		for n, held := range states[i].Held {
			if held {
				targets[q.indexes[n]], found[q.indexes[n]] = q.target, true
			}
		}
	}
	for i, q := range questions {
		if failures[i] != nil && slices.ContainsFunc(q.indexes, func(i int) bool { return !found[i] && !x.isNew(all[i]) }) {
			return false, errs.New(errs.CellUnavailable, "cell %d may hold the idempotency key, and is unavailable", q.cell).With(failures[i])
		}
	}
	return true, nil
}
