// Package repairlog is a node's durable record of its scrubs and repairs. The record is local and informational: a damaged one is
// replaced by an empty one.
package repairlog

import (
	"encoding/json"
	"slices"
	"sync"
	"time"
)

// Kind says what a repair replaced.
type Kind string

// The kinds of repair.
const (
	// Payload is a repair of payload blocks or large-message parts in one pack.
	Payload Kind = "payload"
	// Lost records payloads of which no node had an intact copy.
	Lost Kind = "lost"
	// File is a small file that was rewritten from memory.
	File Kind = "file"
	// Segment is a damaged segment of the write-ahead log that a checkpoint made obsolete.
	Segment Kind = "segment"
	// Store is a rebuild of the store from another node's snapshot.
	Store Kind = "store"
	// Log is a rejoin under a new incarnation, after damage to the write-ahead log.
	Log Kind = "log"
)

// Kinds lists every Kind.
var Kinds = []Kind{Payload, Lost, File, Segment, Store, Log}

// Repair describes one repair.
type Repair struct {
	Kind Kind      `json:"kind"`
	Time time.Time `json:"time"`
	// File is the path of the damaged file.
	File string `json:"file"`
	// Source names the node that supplied the intact data, if one did.
	Source string `json:"source,omitempty"`
	Detail string `json:"detail,omitempty"`
}

// Scrub describes a scrub pass.
type Scrub struct {
	Started time.Time `json:"started,omitzero"`
	// Finished is zero while the pass is incomplete.
	Finished time.Time `json:"finished,omitzero"`
	// Bytes is how much the pass has read and checked.
	Bytes int64 `json:"bytes"`
	// Repaired, Lost and Damaged count the damaged items that the pass found: those that it repaired, those with no intact copy, and
	// those that are still damaged.
	Repaired int `json:"repaired"`
	Lost     int `json:"lost"`
	Damaged  int `json:"damaged"`
	// Problem describes the last lost or still damaged item.
	Problem string `json:"problem,omitempty"`
	// Cursor is the position from which an incomplete pass resumes.
	Cursor []byte `json:"cursor,omitempty"`
}

// Record is the content of the file.
type Record struct {
	// LastScrub is the last complete pass, and Current the one in progress.
	LastScrub Scrub `json:"lastScrub,omitzero"`
	Current   Scrub `json:"current,omitzero"`
	// Repairs holds the latest RepairsMax repairs, oldest first. Totals counts all of them.
	Repairs []Repair       `json:"repairs,omitempty"`
	Totals  map[Kind]int64 `json:"totals,omitempty"`
	// Rebuild is set from the start of a rebuild until one succeeds, or a later pass finds no damage.
	Rebuild Rebuild `json:"rebuild,omitzero"`
}

const (
	// RepairsMax is the number of repairs that a Record keeps.
	RepairsMax = 100
	// detailMax limits Repair.Detail, in bytes, so that the file stays small.
	detailMax = 2000
)

// Journal holds a Record and saves each change. It is safe for concurrent use.
type Journal struct {
	save func([]byte) error

	saveMu sync.Mutex // serialises changes; readers do not wait for the disk
	mu     sync.Mutex
	record Record
}

// Open returns a journal with the content that save last wrote, or an empty one if saved cannot be parsed. save must replace the file
// atomically.
func Open(saved []byte, save func([]byte) error) *Journal {
	j := &Journal{save: save}
	if json.Unmarshal(saved, &j.record) != nil {
		j.record = Record{}
	}
	return j
}

// Record returns the current record. The caller must not modify its slices or map.
func (j *Journal) Record() Record {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.record
}

// Add records a repair. A zero Time means now.
func (j *Journal) Add(r Repair) error {
	if r.Time.IsZero() {
		r.Time = time.Now()
	}
	r.Time, r.Detail = r.Time.UTC(), r.Detail[:min(len(r.Detail), detailMax)]
	return j.change(func(record *Record) {
		record.Repairs = append(slices.Clone(record.Repairs[max(0, len(record.Repairs)+1-RepairsMax):]), r)
		totals := map[Kind]int64{r.Kind: 1}
		for kind, n := range record.Totals {
			totals[kind] += n
		}
		record.Totals = totals
		if r.Kind == Store || r.Kind == Log {
			record.Rebuild = Rebuild{}
		}
	})
}

// SetScrub records the progress of the current pass, or its result if s.Finished is set.
func (j *Journal) SetScrub(s Scrub) error {
	return j.change(func(record *Record) {
		record.Current = s
		if !s.Finished.IsZero() {
			s.Cursor = nil
			record.LastScrub, record.Current = s, Scrub{}
			if s.Damaged == 0 && s.Started.After(record.Rebuild.Updated) {
				record.Rebuild = Rebuild{}
			}
		}
	})
}

// change applies edit and saves the result. The change stays in memory even if saving fails.
func (j *Journal) change(edit func(*Record)) error {
	j.saveMu.Lock()
	defer j.saveMu.Unlock()
	j.mu.Lock()
	edit(&j.record)
	record := j.record
	j.mu.Unlock()
	raw, err := json.MarshalIndent(record, "", "  ")
	if err != nil {
		return err
	}
	return j.save(append(raw, '\n'))
}
