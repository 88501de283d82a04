package store

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/integrity"
)

// A compaction that meets corruption changes nothing, and no request needs its result. The engine
// therefore keeps running until a read meets the damage, and its node chooses the time for a
// rebuild. Pebble would stall writes for ever once level 0 is deep, so the store stalls them itself,
// and only while compactions work.

const (
	// sublevelsMax is the depth of level 0 at which writes wait for compactions.
	sublevelsMax = 40
	stallPoll    = 10 * time.Millisecond
	// compactionRetry is the pause after a failed compaction. Pebble retries those of level 0 at once.
	compactionRetry = time.Second
	// failingFor is how long compactions count as failing. Pebble retries each within five minutes.
	failingFor = 10 * time.Minute
)

// compactions is what the store knows of Pebble's background work.
type compactions struct {
	// failedAt is when one last met corruption.
	failedAt atomic.Pointer[time.Time]
	// headroom is the number of flushes after which level 0 may be too deep.
	headroom atomic.Int32
	// rewriting is the name of the input of the latest rewrite of a blob file.
	rewriting atomic.Pointer[string]
}

// sinceFailure returns the time since a compaction has met corruption, at most failingFor.
func (c *compactions) sinceFailure() time.Duration {
	if at := c.failedAt.Load(); at != nil {
		return min(time.Since(*at), failingFor)
	}
	return failingFor
}

// blobGarbageRatio returns the share of garbage at which blob files are rewritten. After a failure they are not, because Pebble
// would retry at once, and may leave a file behind each time.
func (st *Store) blobGarbageRatio() float64 {
	if st.Err() != nil || st.compactions.sinceFailure() < failingFor {
		return 1
	}
	return 0.3
}

// compactionConcurrency returns the usual and the highest number of concurrent compactions.
func (st *Store) compactionConcurrency() (usual, most int) {
	if st.Reads.Narrow() {
		return 1, 1
	}
	return 1, 2
}

// listener returns the handlers of Pebble's events.
func (st *Store) listener() *pebble.EventListener {
	// Pebble reports a failure with its lock held, so the pause is in the retry's other events.
	pause := func() { time.Sleep(compactionRetry - st.compactions.sinceFailure()) }
	return &pebble.EventListener{
		BackgroundError: st.onBackgroundError,
		DataCorruption:  func(pebble.DataCorruptionInfo) { pause() }, // the reader gets the error too
		TableCreated: func(info pebble.TableCreateInfo) {
			if info.Reason == "compacting" {
				pause()
			}
		},
		BlobFileRewriteBegin: func(info pebble.BlobFileRewriteInfo) {
			st.compactions.rewriting.Store(new(info.Input.DiskFileNum.String() + ".blob"))
		},
		BlobFileRewriteEnd: func(info pebble.BlobFileRewriteInfo) { // its error is no BackgroundError
			if info.Err != nil && !errors.Is(info.Err, pebble.ErrCancelledCompaction) {
				st.onBackgroundError(info.Err)
			}
		},
		FlushEnd: func(pebble.FlushInfo) {
			st.compactions.headroom.Add(-1)
			select {
			case st.flushed <- struct{}{}:
			default:
			}
		},
	}
}

func (st *Store) onBackgroundError(err error) {
	if st.CompactionError(err) != nil {
		st.Fail(fmt.Errorf("engine: the store failed in the background: %w", err))
		return
	}
	if st.compactions.sinceFailure() == failingFor {
		st.Config.Logger.Error("a compaction has met damage", "damage", st.corruption(err))
		st.Config.Peers.(integrity.TableWatcher).TableDamaged()
	}
	st.compactions.failedAt.Store(new(time.Now()))
}

// CompactionError returns a compaction's error, unless it is corruption that the engine tolerates.
func (st *Store) CompactionError(err error) error {
	if _, rebuilds := st.Config.Peers.(integrity.TableWatcher); rebuilds && st.Err() == nil && isCorruption(err) {
		return nil
	}
	return err
}

// AwaitCompactions waits while level 0 is too deep and compactions can change that.
func (st *Store) AwaitCompactions() {
	for c := &st.compactions; st.Err() == nil; time.Sleep(stallPoll) {
		headroom := sublevelsMax - st.DB.Metrics().Levels[0].Sublevels
		if headroom > 0 || c.sinceFailure() < failingFor {
			c.headroom.Store(max(headroom, 1))
			return
		}
	}
}

// Throttle is AwaitCompactions for Apply. While checkpoints find level 0 shallow, it takes no lock.
func (st *Store) Throttle() {
	if st.compactions.headroom.Load() <= 0 {
		st.AwaitCompactions()
	}
}
