package repair

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/wal"
)

// rebuildRetry is the first pause before a postponed rebuild is tried again. It doubles up to
// damagedInterval, because each attempt reads the tables of this node and of a source.
const rebuildRetry = time.Second

// corrupt handles corruption of the store or the log that a pass has found, and returns any other
// error. The node stops for a rebuild if that is safe, and otherwise serves what is intact.
func (s *Service) corrupt(ctx context.Context, part string, err error) error {
	if _, damaged := errors.AsType[*engine.CorruptError](err); !damaged && !errors.Is(err, wal.ErrCorrupt) {
		return err
	}
	err = fmt.Errorf("%s: %w", part, err)
	if s.canRebuild() {
		obstacle := s.Node.Rebuild(ctx, err)
		if obstacle == nil {
			return errStopping
		}
		err = fmt.Errorf("its rebuild is postponed (%.250s): %w", obstacle.Error(), err)
		syncutil.Signal(s.rebuildDue)
	}
	s.Logger.Error("the scrub found damage", "error", err)
	s.unrepaired(fmt.Errorf("node %s: %w", s.Name, err))
	return nil
}

// canRebuild reports whether there is another node to rebuild from, and permission to do so.
func (s *Service) canRebuild() bool { return s.Repair && len(s.Node.Members()) > 0 }

var _ integrity.TableWatcher = (*Service)(nil)

// TableDamaged implements integrity.TableWatcher.
func (s *Service) TableDamaged() { syncutil.Signal(s.rebuildDue) }

// runRebuilds retries the rebuild of a damaged store until the node stops or the damage is gone.
func (s *Service) runRebuilds() {
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.rebuildDue:
		}
		for pause := rebuildRetry; ; pause = min(2*pause, damagedInterval) {
			if s.awaitInSyncChange(pause + rand.N(pause)) {
				pause = rebuildRetry
			}
			if s.ctx.Err() != nil || !s.retryRebuild() {
				break
			}
		}
	}
}

// awaitInSyncChange waits up to d, and reports whether the in-sync set has changed.
func (s *Service) awaitInSyncChange(d time.Duration) bool {
	for epoch := s.Node.InSyncEpoch(); d > 0 && syncutil.Sleep(s.ctx, min(d, rebuildRetry)); d -= rebuildRetry {
		if s.Node.InSyncEpoch() != epoch {
			return true
		}
	}
	return false
}

// retryRebuild reports whether the store is still damaged and waits for its rebuild.
func (s *Service) retryRebuild() bool {
	err := s.store.ScrubTables(s.pacer(s.ctx))
	if _, damaged := errors.AsType[*engine.CorruptError](err); !damaged {
		return false
	}
	if obstacle := s.Node.Rebuild(s.ctx, fmt.Errorf("store: %w", err)); obstacle != nil {
		s.Logger.Warn("the rebuild of the damaged store is postponed", "reason", obstacle, "damage", err)
		if r := s.Journal.Record(); r.LastScrub.Damaged == 0 && r.Current.Started.IsZero() {
			syncutil.Signal(s.requested) // only a pass reports the damage to the operator
		}
		return true
	}
	// A pass after the restart replaces the report of the damage.
	s.saved(s.Journal.SetScrub(repairlog.Scrub{Started: time.Now().UTC(), Cursor: []byte{stageTables}}))
	return false
}
