package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/repairlog"
)

// damageError makes an error match datadir.ErrDamaged.
type damageError struct{ error }

func (damageError) Is(target error) bool { return target == datadir.ErrDamaged }

// VerifyStore checks and repairs everything that a snapshot or backup contains, at the rate of integrity.PaceOf(ctx). If damage remains or
// messages are lost, the error matches datadir.ErrDamaged and names this node.
func (s *Service) VerifyStore(ctx context.Context) error {
	if !s.running() {
		return errNotRunning
	}
	lost := s.Journal.Record().Totals[repairlog.Lost]
	if problems := s.settle(s.ctx); len(problems) > 0 {
		return damageError{errors.Join(problems...)} // known damage: do not read everything again for each of Raft's retries
	}
	limit := integrity.PaceOf(ctx)
	pace := func(bytes int) error {
		s.yield(ctx)
		return cmp.Or(s.ctx.Err(), limit(bytes))
	}
	err := s.store.ScrubTables(pace)
	for cursor, more := []byte(nil), true; more && err == nil; more = cursor != nil {
		cursor, err = s.store.ScrubPayloads(cursor, pace)
	}
	if err != nil {
		return s.verifyError(err)
	}
	if problems := s.settle(s.ctx); len(problems) > 0 {
		return damageError{errors.Join(problems...)}
	}
	// Fail once, so that a scheduled prune does not replace the backups that have the lost messages.
	if s.Journal.Record().Totals[repairlog.Lost] > lost {
		return damageError{fmt.Errorf("node %s: messages had no intact copy and were removed", s.Name)}
	}
	return nil
}

// VerifySnapshot checks what a snapshot contains. One without payloads needs only intact tables.
func (s *Service) VerifySnapshot(payloads bool) error {
	if payloads || !s.running() {
		return s.VerifyStore(context.Background())
	}
	return s.verifyError(s.store.ScrubTables(integrity.PaceOf(s.ctx)))
}

// verifyError adds this node's name to the error of a check, which may be nil, and asks for a
// rebuild if a table is damaged.
func (s *Service) verifyError(err error) error {
	if c, damaged := errors.AsType[*engine.CorruptError](err); damaged {
		syncutil.Signal(s.rebuildDue)
		return damageError{fmt.Errorf("node %s: %s: %s", s.Name, c.File, c.Detail)}
	}
	if err != nil {
		return fmt.Errorf("node %s: %w", s.Name, err)
	}
	return nil
}
