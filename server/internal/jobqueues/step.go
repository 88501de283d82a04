package jobqueues

import (
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/server/wire"
)

const (
	// A step of a search for jobs ends after stepTime. A node runs stepsAtOnceMax of them at once, which bounds their memory.
	stepTime       = 100 * time.Millisecond
	stepsAtOnceMax = 2
)

// A step is the part of a search for jobs that one request does.
type step struct {
	k        *keys
	sources  []source
	retrier  func() *retrier
	id, text string
	at       cursor
	deadline time.Time
	out      wire.JobPage
}

// newStep begins at a cursor, among the jobs in a state or, if that is empty, in all.
func newStep(k *keys, p place, state string, search wire.JobSearch, at cursor) *step {
	s := &step{k: k, id: search.ID, text: search.Text, at: at, out: wire.JobPage{Framework: p.framework.name, DB: int(p.db)}}
	s.sources = slices.DeleteFunc(p.framework.sources(k, p.root, p.name), func(src source) bool { return state != "" && src.state != state })
	s.retrier = sync.OnceValue(func() *retrier { return new(retrierOf(k, p)) })
	if state != wire.JobDelayed && state != wire.JobWaiting {
		s.out.Note = p.framework.unrecorded
	}
	for i := range s.sources {
		s.out.Total += orZero(s.sources[i].length(k))
	}
	if search.Cursor == "" {
		if len(s.sources) > 0 && s.sources[0].shape == highestScoreFirst {
			s.at.from = "-inf"
			if newest, ok := s.sources[0].page(k, &cursor{}, 1); !ok {
				s.at.from = "+inf"
			} else if len(newest) > 0 {
				s.at.from = newest[0].score
			}
		}
		s.out.First = s.at.String()
	}
	s.deadline = time.Now().Add(stepTime)
	return s
}

// run passes each match to take, until that returns false or the time is up. It leaves the cursor behind the last job that it has examined.
func (s *step) run(take func(*record) (more bool)) {
	for ; s.at.source < len(s.sources); s.at = (cursor{source: s.at.source + 1}) {
		if !s.scan(&s.sources[s.at.source], take) {
			return
		}
	}
}

// result must be called after run.
func (s *step) result() wire.JobPage {
	if s.at.source < len(s.sources) && (s.id == "" || s.out.Matched == 0) {
		s.out.Next = s.at.String()
	}
	return s.out
}

// scan reports whether it has reached the source's end.
func (s *step) scan(src *source, take func(*record) bool) bool {
	length := src.length(s.k)
	if length == nil {
		s.out.Unreadable++
	}
	if !positive(length) {
		return true
	}
	if s.id != "" && src.holdsIDs && (src.shape == lowestScoreFirst || src.shape == highestScoreFirst) {
		s.out.Examined += *length
		score, ok := s.k.text("zscore", src.key, s.id)
		return !ok || s.examine(src, element{text: s.id, score: score}, take)
	}
	for n := int64(elementsPerRead); ; {
		elements, ok := src.page(s.k, &s.at, n)
		switch {
		case !ok && n > 1:
			n /= 10
			continue
		case !ok:
			s.out.Examined++
			s.out.Unreadable++
			s.at.skip++
			if src.shape == hashFields || s.at.skip >= *length { // HSCAN cannot pass an element without reading it
				return true
			}
		case len(elements) == 0:
			return true
		}
		for _, e := range elements {
			s.at.pass(e)
			s.out.Examined++
			if !s.examine(src, e, take) || time.Now().After(s.deadline) {
				return false
			}
		}
		if time.Now().After(s.deadline) {
			return false
		}
	}
}

func (s *step) examine(src *source, e element, take func(*record) bool) (more bool) {
	if s.id != "" && src.holdsIDs && e.text != s.id {
		return true
	}
	r, err := src.read(e)
	if err != nil {
		s.out.Unreadable++
	}
	if r == nil || s.id != "" && r.ID != s.id || !strings.Contains(r.Arguments, s.text) && !strings.Contains(r.Error, s.text) {
		return true
	}
	r.State, r.element = src.state, e
	s.out.Matched++
	if r.State == wire.JobFailed {
		if reason := s.retrier().admit(s.k, r); reason != "" {
			r.Refusal = &wire.JobRefusal{Reason: reason, Command: r.command()}
			s.out.Add(wire.JobCounts{Refused: 1, Refusal: r.Refusal})
		}
	}
	return take(r) && s.id == ""
}
