package engine

import (
	"cmp"
	"fmt"
	"slices"

	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/proto"
)

// Apply applies a committed entry and appends one Result per command to results, in entry order. It must be called from one goroutine
// with increasing indexes; an entry at or below the applied index is skipped. The engine retains entry without copying it. An error is
// fatal: the node cannot follow the log and must halt.
func (e *Engine) Apply(index, term uint64, entry []byte, results []proto.Result, fx *proto.Effects) ([]proto.Result, error) {
	if fx != nil {
		proto.ResetEffects(fx)
	}
	if e.shard.Keyspace.Overfull.Load() || e.shard.Store.CheckpointExceeds(6) {
		if _, err := e.Checkpoint(); err != nil {
			return results, err
		}
	}
	e.shard.Store.Mu.Lock()
	defer e.shard.Store.Mu.Unlock()
	if err := e.Err(); err != nil {
		return results, err
	}
	if index <= e.shard.Store.Index {
		return results, nil
	}
	results, err := apply.Entry(e.shard, index, term, entry, results, fx)
	e.speculations.Invalidate(fx)
	if err != nil {
		err = fmt.Errorf("engine: applying entry %d: %w", index, err)
		e.shard.Store.Fail(err)
		return results, err
	}
	if apply.Invariants && !e.shard.Store.SeeLaterRows && e.shard.BeforeStore == nil {
		apply.CheckInvariants(e.shard)
	}
	return results, nil
}

// ApplyEmpty advances the applied index over an entry that has no commands, such as a Raft no-op.
func (e *Engine) ApplyEmpty(index, term uint64) error {
	e.shard.Store.Mu.Lock()
	defer e.shard.Store.Mu.Unlock()
	if err := e.Err(); err != nil {
		return err
	}
	if index > e.shard.Store.Index {
		e.shard.Store.Index, e.shard.Store.Term = index, term
	}
	return nil
}

// ApplyConfiguration applies a membership change in log order. Nodes that are no longer voters leave the in-sync set. The first
// configuration puts all its voters into the set.
func (e *Engine) ApplyConfiguration(index, term uint64, encoded []byte, members []proto.Member, fx *proto.Effects) error {
	if fx != nil {
		proto.ResetEffects(fx)
	}
	e.shard.Store.Mu.Lock()
	defer e.shard.Store.Mu.Unlock()
	if err := e.Err(); err != nil {
		return err
	}
	if index <= e.shard.Store.Index {
		return nil
	}
	e.shard.Store.Index, e.shard.Store.Term = index, term
	e.shard.Store.Configuration, e.shard.Store.ConfigurationIndex = slices.Clone(encoded), index
	e.shard.Store.Members = slices.Clone(members)
	slices.SortFunc(e.shard.Store.Members, func(a, b proto.Member) int { return cmp.Compare(a.ID, b.ID) })
	var voters []proto.NodeID
	for _, m := range e.shard.Store.Members {
		if m.Voter {
			voters = append(voters, m.ID)
		}
	}
	set := slices.DeleteFunc(slices.Clone(e.shard.Store.InSync.Nodes), func(n proto.NodeID) bool { return !slices.Contains(voters, n) })
	if len(set) == 0 {
		// This is the first configuration, or forced recovery removed every in-sync node. All voters become in-sync.
		set = voters
	}
	changed := !slices.Equal(set, e.shard.Store.InSync.Nodes)
	if changed {
		e.shard.Store.InSync = proto.InSync{Epoch: e.shard.Store.InSync.Epoch + 1, Nodes: set}
	}
	e.shard.Store.Chain = apply.ChainHash(e.shard.Store.Chain, index, encoded)
	if fx != nil {
		fx.Configuration, fx.InSync = true, changed
	}
	e.shard.Store.LogBytes.Add(int64(len(encoded)))
	return nil
}
