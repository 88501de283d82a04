package replica

import (
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal"
)

// refuseOnFullDisk returns an error if a full disk forbids a command that adds data. While free space is below the disk reserve, only
// commands that consume data may write, since they free space. When the reserve itself is nearly used up, they may move elements between
// keys but not add any.
func (r *Replica) refuseOnFullDisk(w proposal.Workload) *errs.Error {
	full := r.cfg.Directory.FullDisk.Load()
	if full == nil {
		return nil
	}
	if w != nil {
		if consumes, grows := w.Consumes(); consumes && !(grows && full.Exhausted) {
			return nil
		}
	}
	e := errs.New(errs.DiskFull, "the disk of node %s has reached its reserve", full.Node)
	e.RetryAfter = 5 * time.Second
	return e
}
