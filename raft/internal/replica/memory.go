package replica

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// refuseOnLowMemory returns an error if a voter's memory forbids a command. While it is low, nothing may be created that stays in memory.
// When it is exhausted, only consumers may add data.
func (r *Replica) refuseOnLowMemory(w proposal.Workload, stores bool) *errs.Error {
	h := r.Engine
	v := h.Tightest()
	if !v.Low() {
		return nil
	}
	if o, ok := w.(*command.Op); ok && h.Creates(o.Bytes) {
		return v.Shortage()
	}
	if !stores || !v.Exhausted() || consumes(w) {
		return nil
	}
	return v.Shortage()
}

// consumes reports whether a command is a consumer's.
func consumes(w proposal.Workload) bool {
	if w == nil {
		return false
	}
	consumes, _ := w.Consumes()
	return consumes
}

// refuseLargeIndex returns an error if a command would make a group index more than a voter has room for. What its disk cannot take would
// stay in memory, also after a restart.
func (r *Replica) refuseLargeIndex(w proposal.Workload) *errs.Error {
	o, ok := w.(*command.Op)
	if !ok || o.Kind != proto.CmdGroupSet && o.Kind != proto.CmdGroupOverride {
		return nil
	}
	need := r.Engine.IndexGrowth(o.Bytes)
	for _, id := range r.Voters() {
		s, _ := r.cfg.Directory.Get(id)
		if m := s.Memory; m.Limit != 0 && need > max(s.Free-s.Reserve, 0)+max(m.Threshold-m.Held, 0) {
			return errs.New(errs.DiskFull, "indexing the backlog by key needs up to %d MiB, and node %s has neither that disk space nor that memory",
				need>>20+1, datadir.NameOf(id))
		}
	}
	return nil
}
