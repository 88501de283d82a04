package replica

import (
	"errors"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/internal/divergence"
	"tercet.dev/tercet/raft/internal/logstore"
)

// This file records the points at which replicas are compared.

// boundariesKey is the key of the history's term boundaries in the stable store.
var boundariesKey = []byte("TermBoundaries")

// hashTable is the table of documents after a write to which every replica hashes its state.
const hashTable = "scrub"

// HashState returns the command after whose entry every replica adds its state hash to its
// history.
func HashState() proto.Command {
	return &proto.Document{Table: hashTable, Key: "hash", Value: []byte("{}")}
}

// Head returns an engine's last applied entry.
func Head(e *engine.Engine) (p divergence.Point) {
	p.Index, p.Term, p.Chain = e.Chain()
	return p
}

// Points returns all that the replica knows of its committed entries.
func (r *Replica) Points() []divergence.Point { return append(r.History.All(), Head(r.Engine)) }

// LoggedPoints returns the term boundaries that a log has saved, and its entry at the commit index.
func LoggedPoints(log *logstore.Store, committed uint64) ([]divergence.Point, error) {
	raw, err := log.Get(boundariesKey)
	if err != nil {
		return nil, err
	}
	points, err := divergence.Decode(raw)
	if err != nil {
		return nil, err
	}
	var l hraft.Log
	if err = log.GetLog(committed, &l); errors.Is(err, hraft.ErrLogNotFound) {
		return points, nil
	}
	return append(points, divergence.Point{Index: l.Index, Term: l.Term}), err
}

// applyAndRecord applies an entry, and adds it to the history if it begins a term, is due as a
// sample, or asks for a state hash. No-ops do not count, because only a replay delivers them.
func (m *machine) applyAndRecord(l *hraft.Log) error {
	r, last := m.r, m.last
	if l.Index <= last.Index || l.Type == hraft.LogNoop {
		return m.apply(l)
	}
	if l.Term != last.Term {
		last.Chain = Head(r.Engine).Chain
	}
	m.hashDue = false
	if err := m.apply(l); err != nil {
		return err
	}
	m.last = divergence.Point{Index: l.Index, Term: l.Term}
	if l.Term != last.Term {
		var noop hraft.Log
		if last.Index+1 < l.Index && r.Log.Store.GetLog(last.Index+1, &noop) == nil {
			r.History.AddBoundaries(divergence.Point{Index: noop.Index, Term: noop.Term, Chain: last.Chain})
		}
		r.addBoundaries(last, Head(r.Engine))
	}
	if l.Index/divergence.SampleEvery != last.Index/divergence.SampleEvery {
		r.History.Add(Head(r.Engine))
	}
	if m.hashDue {
		p := Head(r.Engine)
		_, p.State = r.Engine.StateHash()
		r.History.Add(p)
	}
	return nil
}

func (r *Replica) addBoundaries(points ...divergence.Point) {
	r.History.AddBoundaries(points...)
	syncutil.Signal(r.boundariesChanged)
}

// saveBoundaries keeps the term boundaries in the stable store, off the apply goroutine.
func (r *Replica) saveBoundaries() {
	for {
		select {
		case <-r.tasks.Done():
			return
		case <-r.boundariesChanged:
		}
		if err := r.Log.Set(boundariesKey, divergence.Encode(r.History.Boundaries())); err != nil {
			r.log.Warn("cannot save the term boundaries", "error", err)
		}
	}
}
