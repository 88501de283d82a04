package replica

import (
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/node/handle"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// refuseOnLowMemory returns an error if a voter's memory forbids a command. While it is low, nothing may be created that stays in memory.
// When it is exhausted, only consumers may add data.
func (r *Replica) refuseOnLowMemory(w proposal.Workload, stores bool) *errs.Error {
	h := handle.Of(r.Engine)
	v := h.Tightest()
	if !v.Low() {
		return nil
	}
	if o, ok := w.(*command.Op); ok && h.Creates(o.Bytes) {
		return v.Shortage()
	}
	if !stores || !v.Exhausted() {
		return nil
	}
	if w != nil {
		if consumes, _ := w.Consumes(); consumes {
			return nil
		}
	}
	return v.Shortage()
}
