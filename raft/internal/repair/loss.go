package repair

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/repairlog"
)

// ExamineSubject is the subject of requests for the condition of payloads: see
// integrity.Store.Examine.
//
//	request   keep u8 | payload ID × n
//	response  integrity.Condition u8 × n
const ExamineSubject = "payload-examine"

const (
	// examineMax limits the payloads of one request, and examineTimeout the wait for the response.
	examineMax     = 256
	examineTimeout = 30 * time.Second
	// confirmAfter is the pause between the two examinations that prove a loss.
	confirmAfter = time.Second
)

// ServeExamine answers a request with the subject ExamineSubject.
func (s *Service) ServeExamine(question []byte) ([]byte, error) {
	if !s.running() {
		return nil, errNotRunning
	}
	r := codec.Reader{Rest: question}
	keep := r.Bool()
	var ids []integrity.PayloadID
	for len(r.Rest) > 0 && len(ids) < examineMax {
		ids = append(ids, integrity.ReadID(&r))
	}
	if err := r.Err(); err != nil {
		return nil, err
	}
	conditions, err := s.store.Examine(ids, keep)
	answer := make([]byte, len(conditions))
	for i, c := range conditions {
		answer[i] = byte(c)
	}
	return answer, err
}

// copies holds the condition of one payload on each member.
type copies []integrity.Condition

func (c copies) allOf(allowed ...integrity.Condition) bool {
	return !slices.ContainsFunc(c, func(x integrity.Condition) bool { return !slices.Contains(allowed, x) })
}

// corrupt reports whether every copy that was ever stored fails its checksum. If no member has ever
// held one, it is on a node that has left, in an unknown state.
func (c copies) corrupt() bool {
	return c.allOf(integrity.Corrupt, integrity.NeverHeld) && slices.Contains(c, integrity.Corrupt)
}

// unusable reports whether no member can read the payload now, or is about to get it from its log.
func (c copies) unusable() bool {
	return c.allOf(integrity.Corrupt, integrity.NeverHeld, integrity.Unreadable)
}

// examine asks every member, this one included, and returns the payloads whose copies satisfy lost.
// It fails unless all respond.
func (s *Service) examine(ids []integrity.PayloadID, keep bool, lost func(copies) bool) ([]integrity.PayloadID, error) {
	var selected []integrity.PayloadID
	for ids := range slices.Chunk(ids, examineMax) {
		question := codec.AppendBool(nil, keep)
		for _, id := range ids {
			question = id.Append(question)
		}
		found := make([]copies, len(ids))
		for _, member := range append(s.Node.Members(), s.Name) {
			ctx, cancel := context.WithTimeout(s.ctx, examineTimeout)
			answer, err := s.Node.Ask(ctx, member, ExamineSubject, question)
			cancel()
			if err == nil && len(answer) != len(ids) {
				err = codec.ErrMalformed
			}
			if err != nil {
				return nil, fmt.Errorf("node %s may have a copy; start or upgrade it, or remove it from the cluster: %w", member, err)
			}
			for i, c := range answer {
				found[i] = append(found[i], integrity.Condition(c))
			}
		}
		for i, c := range found {
			if lost(c) {
				selected = append(selected, ids[i])
			}
		}
	}
	return selected, nil
}

// loseProven removes the messages of the payloads that are corrupt everywhere, twice in a row. Only
// the leader does, so that each loss is recorded once: a follower's fetches make the leader find
// the same damage.
func (s *Service) loseProven(p integrity.DamagedPack, ids []integrity.PayloadID) error {
	// A node that repairs its log leaves the cluster for a moment, and returns with its packs.
	if !s.Node.Leads() || !s.Node.Complete() {
		return nil
	}
	ids, err := s.examine(ids, false, copies.corrupt)
	if len(ids) == 0 {
		return err
	}
	if !syncutil.Sleep(s.ctx, confirmAfter) || !s.Node.Complete() {
		return s.ctx.Err()
	}
	if ids, err = s.examine(ids, true, copies.corrupt); err != nil {
		return err
	}
	losses, err := s.store.Losses(ids)
	if err == nil {
		_, err = s.remove(p, losses, "data is damaged on every node and was removed")
	}
	return err
}

// ServeLose answers a request with the subject repairlog.LoseSubject. After an error, some of the
// messages may have been removed.
func (s *Service) ServeLose(question []byte) ([]byte, error) {
	var q repairlog.LoseRequest
	if err := json.Unmarshal(question, &q); err != nil {
		return nil, err
	}
	s.repairing.Lock()
	defer s.repairing.Unlock()
	result := repairlog.LoseResult{Messages: make(map[string]int)}
	switch p, losses, err := s.lossesOf(q); {
	case err != nil:
		result.Refused = err.Error()
	case q.Force:
		defer s.Damaged() // the next repair drops the pack
		if result.Messages, err = s.remove(p, losses, "an operator declared data lost, and it was removed"); err != nil {
			return nil, err
		}
	default:
		for _, loss := range losses {
			if len(loss.Messages) > 0 {
				result.Messages[loss.Topic] += len(loss.Messages)
			}
		}
	}
	return json.Marshal(result)
}

// lossesOf makes a last attempt to repair the pack that an operator names, and returns what is left.
func (s *Service) lossesOf(q repairlog.LoseRequest) (p integrity.DamagedPack, losses []integrity.Loss, err error) {
	switch {
	case !s.running():
		return p, nil, errNotRunning
	case !s.Repair:
		return p, nil, fmt.Errorf("repair is disabled on node %s", s.Name)
	}
	packs := s.store.DamagedPacks()
	i := slices.IndexFunc(packs, func(p integrity.DamagedPack) bool {
		return q.File == p.File || q.File == filepath.Base(p.File)
	})
	if i < 0 {
		return p, nil, fmt.Errorf("node %s knows of no damage in %q; tercet cluster scrub lists the damaged files", s.Name, q.File)
	}
	r, err := s.rewrite(packs[i])
	if err != nil {
		return p, nil, err
	}
	ids, err := s.examine(r.Waiting, q.Force, copies.unusable)
	if err != nil {
		return p, nil, err
	}
	if len(ids) < len(r.Waiting) {
		return p, nil, errors.New("a node has a copy or is still catching up; try again when all zones are in sync")
	}
	losses, err = s.store.Losses(ids)
	return packs[i], losses, err
}

// remove replicates and records losses, and returns the number of removed messages by topic.
func (s *Service) remove(p integrity.DamagedPack, losses []integrity.Loss, why string) (byTopic map[string]int, err error) {
	var (
		removed, messages int
		details           []string
	)
	byTopic = make(map[string]int)
	for _, loss := range losses {
		ctx, cancel := context.WithTimeout(s.ctx, proposeTimeout)
		removed, err = s.Node.Propose(ctx, loss.Command)
		cancel()
		if err != nil {
			break
		}
		if len(loss.Messages) > 0 {
			if removed == 0 {
				continue // already gone
			}
			byTopic[loss.Topic] += removed
		}
		s.Logger.Error(why, "file", p.File, "lost", describe(loss))
		messages, details = messages+removed, append(details, describe(loss))
	}
	if len(details) > 0 {
		s.record(repairlog.Repair{Kind: repairlog.Lost, File: p.File, Detail: strings.Join(details, "; ")}, messages)
	}
	return byTopic, err
}

func describe(loss integrity.Loss) string {
	if len(loss.Messages) == 0 {
		return "an unfinished upload"
	}
	return fmt.Sprintf("messages of topic %q: %s", loss.Topic, strings.Join(loss.Messages, " "))
}
