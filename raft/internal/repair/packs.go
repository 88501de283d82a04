package repair

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/repairlog"
)

const (
	// An unfinished repair is retried after retryMin, and then at doubling intervals up to retryMax.
	retryMin = 250 * time.Millisecond
	retryMax = time.Minute
	// settleRounds is how many rounds settle makes. A loss takes three: to replicate it, to delete rows, and to drop the payload file.
	settleRounds = 5
	// proposeTimeout limits a proposal.
	proposeTimeout = 30 * time.Second
)

// runRepairs repairs the payload files that reads, scrubs, checkpoints, other nodes' requests or the start find damaged.
func (s *Service) runRepairs() {
	for delay := retryMin; ; {
		var retry <-chan time.Time
		if problems := s.repairPacks(); len(problems) == 0 {
			delay = retryMin
		} else {
			if delay > time.Second && s.running() {
				s.Logger.Error("a damaged pack is not repaired yet", "error", errors.Join(problems...), "retry", delay)
			}
			retry, delay = time.After(delay), min(2*delay, retryMax)
		}
		select {
		case <-s.ctx.Done():
			return
		case <-s.damaged:
		case <-retry:
		}
	}
}

// settle repairs the damaged payload files now, and returns an error for each that stays damaged.
func (s *Service) settle(ctx context.Context) []error {
	for round, delay := 1, retryMin; ; round, delay = round+1, 2*delay {
		problems := s.repairPacks()
		if len(problems) == 0 || !s.Repair || round == settleRounds || !syncutil.Sleep(ctx, delay) {
			return problems
		}
	}
}

// repairPacks makes one attempt at each damaged payload file, and returns an error for each that stays damaged.
func (s *Service) repairPacks() (problems []error) {
	s.repairing.Lock()
	defer s.repairing.Unlock()
	for _, p := range s.store.DamagedPacks() {
		err := errors.New("repair is disabled")
		if s.Repair {
			err = s.repairPack(p)
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("node %s: %s: %s: %w", s.Name, p.File, p.Detail, err))
		}
	}
	return problems
}

func (s *Service) repairPack(p integrity.DamagedPack) error {
	r, err := s.rewrite(p)
	switch {
	case err != nil || r.Done:
		return err
	case len(r.Waiting) == 0:
		return errors.New("more damage was found during the repair")
	}
	return errors.Join(r.Err, s.loseProven(p, r.Waiting))
}

// rewrite moves the payloads of a pack that can be read or fetched to a new one, and records that.
func (s *Service) rewrite(p integrity.DamagedPack) (integrity.PackRepair, error) {
	if err := s.ctx.Err(); err != nil {
		return integrity.PackRepair{}, err
	}
	r, err := s.store.RepairPack(p.Number)
	// Filling in placeholders says nothing about this node's disk.
	if err == nil && (r.Done || r.Fetched > 0) && !p.Placeholder {
		s.record(repairlog.Repair{Kind: repairlog.Payload, File: p.File, Source: strings.Join(r.Sources, ", "),
			Detail: fmt.Sprintf("%s; payloads fetched: %d", p.Detail, r.Fetched)}, 1)
	}
	return r, err
}
