package repair

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/wal"
)

const (
	// bytesPerSecond limits the reads of a pass, which sleeps after every paceBytes.
	bytesPerSecond = 16 << 20
	paceBytes      = 64 << 10
	// saveEvery is the least time between two saves of the cursor, whose syncs delay the log's.
	saveEvery = time.Minute
	// interval is the time from the start of a pass to that of the next. After one that left damage, it is damagedInterval.
	interval        = 24 * time.Hour
	damagedInterval = time.Hour
	// A pass starts up to spread later than it is due, so that the nodes' passes drift apart.
	spread = 30 * time.Minute
	// retryAfter is the pause after a pass that failed, and the least time between a node's start and a new pass.
	retryAfter = 5 * time.Minute
)

// The stages of a pass. Pebble comes first, because payloads are found through it. Its cursor is the stage followed by the position in it.
const (
	stageTables = iota
	stagePayloads
	stageLog
	stageFiles
	stageReplicas
	stageDone
)

// due returns how long to wait for the next pass. An interrupted one continues at once.
func due(r repairlog.Record, now time.Time) time.Duration {
	if !r.Current.Started.IsZero() {
		return 0
	}
	every := interval
	if r.LastScrub.Damaged > 0 {
		every = damagedInterval
	}
	// The upper bound matters if the clock was set back.
	return min(max(r.LastScrub.Started.Add(every).Sub(now), retryAfter), every) + rand.N(spread)
}

// runScrubs runs a pass whenever one is due or requested.
func (s *Service) runScrubs() {
	for wait := due(s.Journal.Record(), time.Now()); ; {
		timer := time.NewTimer(wait)
		fresh := false
		select {
		case <-s.ctx.Done():
			timer.Stop()
			return
		case <-s.requested:
			fresh = true
		case <-timer.C:
		}
		timer.Stop()
		err := s.runPass(fresh)
		wait = retryAfter
		if err == nil {
			wait = due(s.Journal.Record(), time.Now())
		}
	}
}

// runPass continues the recorded pass, or starts one if there is none or fresh is set.
func (s *Service) runPass(fresh bool) error {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	pass := s.Journal.Record().Current
	s.mu.Lock()
	select {
	case <-s.requested:
		fresh = true
	default:
	}
	if fresh || pass.Started.IsZero() || len(pass.Cursor) == 0 {
		pass = repairlog.Scrub{Started: time.Now().UTC(), Cursor: []byte{stageTables}}
	}
	s.pass, s.cancelPass = pass, cancel
	s.mu.Unlock()
	s.saved(s.Journal.SetScrub(pass))

	err := s.scrub(ctx, pass.Cursor)
	if err != nil && ctx.Err() == nil {
		s.Logger.Error("the scrub failed", "error", err)
		s.unrepaired(err)
	}
	s.mu.Lock()
	pass, s.pass, s.cancelPass = s.pass, repairlog.Scrub{}, nil
	s.mu.Unlock()
	if err != nil && (ctx.Err() != nil || errors.Is(err, errStopping)) {
		return err // the pass continues after a restart
	}
	pass.Finished = time.Now().UTC()
	s.saved(s.Journal.SetScrub(pass))
	s.Logger.Info("scrub finished", "bytes", pass.Bytes, "repaired", pass.Repaired, "lost", pass.Lost, "damaged", pass.Damaged)
	return nil
}

// errStopping ends a pass that has stopped the node.
var errStopping = errors.New("the node stops to repair the damage")

// scrub runs the stages from cursor on.
func (s *Service) scrub(ctx context.Context, cursor []byte) (err error) {
	pace, savedAt := s.pacer(ctx), time.Now()
	for stage, position := cursor[0], cursor[1:]; stage < stageDone; {
		switch stage {
		case stageTables:
			err = s.corrupt(ctx, "store", s.store.ScrubTables(pace))
		case stagePayloads:
			position, err = s.store.ScrubPayloads(position, pace)
			if err == nil && position == nil {
				for _, problem := range s.settle(ctx) {
					s.unrepaired(problem)
				}
			}
		case stageLog:
			err = s.scrubLog(ctx, pace)
		case stageFiles:
			err = s.scrubFiles()
		case stageReplicas:
			for _, divergence := range s.Node.CompareState(ctx) {
				s.unrepaired(errors.New(divergence))
			}
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		if len(position) == 0 {
			stage++
		}
		// A restart forgets which packs are damaged, so the saved cursor must not pass them.
		if stage < stageDone && time.Since(savedAt) >= saveEvery && len(s.store.DamagedPacks()) == 0 {
			savedAt = time.Now()
			s.mu.Lock()
			s.pass.Cursor = append([]byte{stage}, position...)
			pass := s.pass
			s.mu.Unlock()
			s.saved(s.Journal.SetScrub(pass))
		}
	}
	return nil
}

// pacer returns a Pace that counts the bytes of the current pass and limits them to bytesPerSecond. Time spent elsewhere earns no burst.
func (s *Service) pacer(ctx context.Context) integrity.Pace {
	owed, since := 0, time.Now()
	return func(bytes int) error {
		s.mu.Lock()
		s.pass.Bytes += int64(bytes)
		s.scrubbed += int64(bytes)
		s.mu.Unlock()
		owed += bytes
		if owed < paceBytes {
			return nil
		}
		syncutil.Sleep(ctx, time.Duration(owed)*time.Second/bytesPerSecond-time.Since(since))
		s.yield(ctx)
		owed, since = 0, time.Now()
		return ctx.Err()
	}
}

func (s *Service) yield(ctx context.Context) {
	if s.Yield != nil {
		s.Yield(ctx)
	}
}

// unrepaired counts damage that stays in the current pass.
func (s *Service) unrepaired(err error) {
	text := err.Error()
	s.count(func(pass *repairlog.Scrub) {
		pass.Damaged, pass.Problem = pass.Damaged+1, text[:min(len(text), problemMax)]
	})
}

// scrubLog checks the log. A checkpoint makes all of its entries obsolete, so a running node repairs it by discarding them.
func (s *Service) scrubLog(ctx context.Context, pace integrity.Pace) error {
	err := s.Node.ScrubLog(pace)
	if damage, ok := errors.AsType[*wal.CorruptionError](err); ok && s.Repair {
		discard, cancel := context.WithTimeout(ctx, proposeTimeout)
		defer cancel()
		if err := s.Node.DiscardLog(discard); err != nil {
			// Stopping would not help: a rejoin needs a quorum too.
			s.unrepaired(fmt.Errorf("node %s: %s: %s, and discarding it failed: %w", s.Name, damage.File, damage.Reason, err))
			return nil
		}
		if err = s.Node.ScrubLog(pace); err == nil {
			s.record(repairlog.Repair{Kind: repairlog.Segment, File: damage.File, Detail: fmt.Sprintf("%s at byte %d", damage.Reason, damage.Offset)}, 1)
		}
	}
	return s.corrupt(ctx, "write-ahead log", err)
}

// scrubFiles checks the small files.
func (s *Service) scrubFiles() error {
	for _, check := range []func(bool) ([]string, error){s.store.ScrubMarkers, s.Node.ScrubFiles} {
		damaged, err := check(s.Repair)
		if err != nil {
			return err
		}
		for _, file := range damaged {
			if s.Repair {
				s.record(repairlog.Repair{Kind: repairlog.File, File: file}, 1)
			} else {
				s.unrepaired(fmt.Errorf("node %s: %s is damaged", s.Name, file))
			}
		}
	}
	return nil
}
