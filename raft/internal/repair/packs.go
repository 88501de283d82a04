package repair

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/integrity"
	"tercet.dev/tercet/internal/repairlog"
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
		if len(problems) == 0 || !s.Repair || round == settleRounds || sleep(ctx, delay) != nil {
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
	if err := s.ctx.Err(); err != nil {
		return err
	}
	r, err := s.store.RepairPack(p.Number)
	if err != nil {
		return err
	}
	if r.Done || r.Fetched > 0 {
		s.record(repairlog.Repair{Kind: repairlog.Payload, File: p.File, Source: strings.Join(r.Sources, ", "),
			Detail: fmt.Sprintf("%s; payloads fetched: %d", p.Detail, r.Fetched)}, 1)
	}
	if r.Done {
		return nil
	}
	if len(r.Losses) > 0 {
		return errors.Join(r.Err, s.lose(p, r.Losses))
	}
	if r.Err == nil {
		return errors.New("more damage was found during the repair")
	}
	return r.Err
}

// lose removes the messages that have no intact copy. Only the leader does, so that each loss is recorded once: a follower's requests make
// the leader find the same damage.
func (s *Service) lose(p integrity.DamagedPack, losses []integrity.Loss) error {
	if s.Node.Level() < feature.Level4 {
		return fmt.Errorf("%s; they are removed once the cluster has feature level %d (tercet cluster finalize)", describe(losses[0]), feature.Level4)
	}
	if !s.Node.Leads() {
		return nil
	}
	if err := s.store.Preserve(p.Number); err != nil {
		return err
	}
	var (
		removed, messages int
		err               error
		details           []string
	)
	for _, loss := range losses {
		ctx, cancel := context.WithTimeout(s.ctx, proposeTimeout)
		removed, err = s.Node.Propose(ctx, loss.Command)
		cancel()
		if err != nil {
			break
		}
		if removed == 0 && len(loss.Messages) > 0 {
			continue // already gone, or still delayed
		}
		s.Logger.Error("data is damaged on every node and was removed", "file", p.File, "lost", describe(loss))
		messages, details = messages+removed, append(details, describe(loss))
	}
	if len(details) > 0 {
		s.record(repairlog.Repair{Kind: repairlog.Lost, File: p.File, Detail: strings.Join(details, "; ")}, messages)
	}
	return err
}

func describe(loss integrity.Loss) string {
	if len(loss.Messages) == 0 {
		return "an unfinished upload"
	}
	return fmt.Sprintf("messages of topic %q: %s", loss.Topic, strings.Join(loss.Messages, " "))
}
