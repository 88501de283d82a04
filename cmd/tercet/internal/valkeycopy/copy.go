// Package valkeycopy copies keys between two servers of the Valkey protocol, and compares them. It uses SCAN and ordinary reads
// and writes, because managed services block SYNC and MIGRATE, and Tercet has no DUMP.
//
// A value is read in pages, as the commands that would create it. These go to a temporary key, which is then renamed, so a key
// is either complete or absent at the destination and a run keeps no state. A comparison reads both sides in the same way and
// compares digests. The source is never written to.
package valkeycopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/gateway"
)

// Options describe a run.
type Options struct {
	From, To gateway.Target
	// OneDatabase copies From.Database to To.Database. Otherwise each database is copied to the one with the same number.
	OneDatabase bool
	// Match is a pattern of SCAN. Empty means all keys.
	Match string
	// Replace overwrites keys that differ at the destination. Delete removes the matching keys that only the destination has.
	Replace, Delete bool
	// Force lets them discard what only Tercet stores, and lets Delete empty a database.
	Force bool
	// Partial accepts streams of which the copy lacks what only Tercet stores.
	Partial bool
	// VerifyOnly compares and writes nothing.
	VerifyOnly bool
	// Follow is nil for a single copy.
	Follow *Follow
	// Progress and Warn may be nil. They are called one at a time.
	Progress func(Progress)
	Warn     func(string)
}

// Progress is the state of a pass over the source's keys, or of a round of Follow.
type Progress struct {
	Comparing bool
	// Following is set for a round. Keys then counts its keys, and Postponed those that it leaves for later.
	Following bool
	Postponed int
	// Keys counts the keys that were handled. Fraction estimates their share, from 0 to 1.
	Keys     int64
	Fraction float64
	// Bytes is what has been read of values.
	Bytes int64
}

// Report is the result of a run. Keys and the fields after it are those of the final comparison.
type Report struct {
	Copied  int64 `json:"copied"`
	Deleted int64 `json:"deleted"`
	// Discarded counts the Tercet streams that were overwritten or deleted.
	Discarded int64 `json:"discarded"`
	// Keys counts the source's keys, of which Missing are not at the destination and Different are not equal there.
	Keys      int64 `json:"keys"`
	Missing   int64 `json:"missing"`
	Different int64 `json:"different"`
	// Extra counts the matching keys that only the destination has.
	Extra int64 `json:"extra"`
	// Topics counts the streams of a Tercet source, of which Partial are known to have state that
	// no copy holds.
	Topics  int64 `json:"topics"`
	Partial int64 `json:"partial"`
	// Libraries is empty with Options.Match.
	Libraries Libraries `json:"libraries"`
	// Equal reports that no key or library is missing or different, nor partial without Options.Partial.
	Equal bool `json:"equal"`
	// Differences names the first keys that are missing, different, extra or partial.
	Differences []Difference `json:"differences"`
}

// Difference is a key that is not the same on both sides.
type Difference struct {
	Database int `json:"database"`
	// Key is quoted as in Go, because it may be any bytes.
	Key  string `json:"key"`
	Kind string `json:"kind"`
}

const (
	// examplesMax bounds the differences of each kind in a report, and warningsMax the warnings of a run.
	examplesMax = 10
	warningsMax = 20
	// largeKeysMax bounds the keys of more than one batch that are copied at once.
	largeKeysMax = 4
)

type copier struct {
	Options
	databases []*database
	// skipped has the source's databases that were empty at first and that the destination lacks, with its refusal.
	skipped map[int]error
	large   chan struct{}

	mu       sync.Mutex
	report   Report
	progress Progress
	// total is the number of keys in the source's databases, and scanned an estimate of how many the pass has examined.
	total, scanned int64
	warnings       int
	// protected is set once checkDiscard has kept a key.
	protected bool
	// copiedOnce is set once the destination's keys are this run's own copies.
	copiedOnce bool
	// wrote, unless nil, is called under the lock for each key that was copied or deleted.
	wrote func(key string)
}

// database is a pair of databases.
type database struct {
	from, to *side
	// hasKeys is set once the comparison has found a key at the source.
	hasKeys bool
	// hadKeys is set once the run has read any key at the source.
	hadKeys atomic.Bool
	// wasEmpty is set if the destination had no key when the run began.
	wasEmpty bool
	// littered is set while the destination may have temporary keys of failed attempts.
	littered atomic.Bool
}

// Run copies and then compares. A key that cannot be copied is a warning and shows in the report. After an error, the report is incomplete.
func Run(ctx context.Context, o Options) (Report, error) {
	c := &copier{Options: o, skipped: map[int]error{}, large: make(chan struct{}, largeKeysMax), report: Report{Differences: []Difference{}}}
	defer func() {
		for _, db := range c.databases {
			db.from.close()
			db.to.close()
		}
	}()
	err := c.open(ctx)
	if err == nil && o.Follow != nil {
		err = c.follow(ctx)
	} else if err == nil {
		err = c.copyAll(ctx)
	}
	c.report.Equal = err == nil && c.report.Missing+c.report.Different == 0 && len(c.report.Libraries.Unequal) == 0 && (c.report.Partial == 0 || o.Partial)
	return c.report, err
}

func (c *copier) copyAll(ctx context.Context) error {
	if !c.VerifyOnly {
		if err := c.pass(ctx, false, c.copyKey); err != nil {
			return err
		}
	}
	if err := c.pass(ctx, true, c.compareKey); err != nil {
		return err
	}
	if err := c.checkSkipped(ctx); err != nil {
		return err
	}
	return c.tidy(ctx)
}

// tidy follows a comparison of the source's keys, and deals with all else.
func (c *copier) tidy(ctx context.Context) error {
	for _, db := range c.databases {
		if err := c.findExtras(ctx, db); err != nil {
			return err
		}
	}
	if err := c.copyLibraries(ctx, c.databases[0]); err != nil {
		return err
	}
	return c.checkProtected()
}

// open connects to each database of the source and to its counterpart, before anything is copied.
func (c *copier) open(ctx context.Context) error {
	for n := 0; n == 0 || !c.OneDatabase; n++ {
		source, destination := c.From, c.To
		if !c.OneDatabase {
			source.Database, destination.Database = n, n
		}
		from, err := connect(ctx, "source", source)
		if n > 0 && noSuchDatabase(err) {
			break
		} else if err != nil {
			return err
		}
		size, err := from.size(ctx, c.Match)
		var to *side
		if err == nil {
			to, err = connect(ctx, "destination", destination)
		}
		if err != nil {
			from.close()
			err = fmt.Errorf("database %d: %w", source.Database, err)
			if n > 0 && size == 0 && noSuchDatabase(err) {
				c.skipped[n] = err
				continue
			}
			return err
		}
		taken, err := to.size(ctx, c.Match) // a failure only costs a lookup for each key
		c.databases, c.total = append(c.databases, &database{from: from, to: to, wasEmpty: err == nil && taken == 0}), c.total+size
	}
	if c.VerifyOnly {
		return nil
	}
	return c.checkApart(ctx, c.databases[0])
}

// checkSkipped fails if a database that open has skipped is no longer empty.
func (c *copier) checkSkipped(ctx context.Context) error {
	for n, refusal := range c.skipped {
		source := c.From
		source.Database = n
		from, err := connect(ctx, "source", source)
		if err != nil {
			return err
		}
		size, err := from.size(ctx, c.Match)
		from.close()
		if err != nil || size > 0 {
			return cmp.Or(err, refusal)
		}
	}
	return nil
}

// pass calls visit for every key of the source.
func (c *copier) pass(ctx context.Context, comparing bool, visit func(context.Context, *database, string) error) error {
	c.progress, c.scanned = Progress{Comparing: comparing}, 0
	for _, db := range c.databases {
		before, scanned := c.report, c.scanned
		db.hasKeys = false
		err := retry(ctx, func() error {
			// A cursor does not survive a failover, so the scan starts again.
			before.Copied, before.Deleted, before.Discarded = c.report.Copied, c.report.Deleted, c.report.Discarded
			c.report, c.scanned = before, scanned
			return db.from.forEachKey(ctx, selection{match: c.Match}, func(n int) { c.update(func() { c.scanned += int64(n) }) }, func(ctx context.Context, key string) error {
				if isTemporary(key) {
					return nil
				}
				db.from.window.enter()
				defer db.from.window.leave()
				err := visit(ctx, db, key)
				c.update(func() { c.progress.Keys++ })
				return err
			})
		})
		if err != nil {
			return err
		}
	}
	c.update(func() { c.scanned = max(c.total, 1) })
	return nil
}

// update changes the state under the lock, and reports the progress.
func (c *copier) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	c.progress.Fraction = min(float64(c.scanned)/float64(max(c.total, 1)), 1)
	if c.Progress != nil {
		c.Progress(c.progress)
	}
}

func (c *copier) warn(s *side, key, text string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.warnings++; {
	case c.Warn == nil:
	case c.warnings <= warningsMax:
		c.Warn(fmt.Sprintf("database %d, key %.200q: %s", s.database, key, text))
	case c.warnings == warningsMax+1:
		c.Warn("further warnings are not shown")
	}
}

func (c *copier) differ(count *int64, s *side, key, kind string) {
	c.update(func() {
		*count++
		if *count <= examplesMax {
			c.report.Differences = append(c.report.Differences, Difference{s.database, strconv.Quote(key), kind})
		}
	})
}

// noteWrite counts a key that was copied or deleted.
func (c *copier) noteWrite(count *int64, key string) {
	c.update(func() {
		*count++
		if c.wrote != nil {
			c.wrote(key)
		}
	})
}

var (
	errConflict = errors.New("the destination has a different value, type or expiry; --replace overwrites it")
	errGone     = errors.New("only the destination has the key")
)

// reconcile copies a key unless the destination has it already.
func (c *copier) reconcile(ctx context.Context, db *database, key string, s scope) error {
	exists, err := db.to.exists(ctx, key)
	if err != nil {
		return err
	}
	if exists {
		switch state, err := c.compare(ctx, db, key, s); {
		case err != nil || state == equal:
			return err
		case state == gone:
			return errGone
		case state == different && !c.Replace:
			return errConflict
		}
		if err := c.checkDiscard(ctx, db, key, !c.copiedOnce); err != nil {
			return err
		}
	}
	return c.transfer(ctx, db, key, exists && c.Replace)
}

func (c *copier) copyKey(ctx context.Context, db *database, key string) error {
	err := retry(ctx, func() (err error) {
		if db.wasEmpty && !c.copiedOnce {
			err = c.transfer(ctx, db, key, false)
		} else {
			err = c.reconcile(ctx, db, key, scope{})
		}
		if errors.Is(err, errAppeared) {
			err = c.reconcile(ctx, db, key, scope{})
		}
		return err
	})
	if errors.Is(err, errGone) {
		return nil
	}
	if err != nil && !endsRun(err) {
		c.warn(db.from, key, "not copied: "+err.Error())
		return nil
	}
	return err
}

// findExtras counts or deletes the keys that only the destination has.
func (c *copier) findExtras(ctx context.Context, db *database) error {
	if !c.VerifyOnly {
		if err := c.removeTemporaries(ctx, db); err != nil {
			return err
		}
	}
	before := c.report
	return retry(ctx, func() error {
		c.report.Extra, c.report.Differences = before.Extra, before.Differences
		return db.to.forEachKey(ctx, selection{match: c.Match}, func(int) {}, func(ctx context.Context, key string) error {
			return retry(ctx, func() error { return c.checkExtra(ctx, db, key) })
		})
	})
}

var errEmptySource = errors.New("check --from and --match, or confirm with --force")

func (db *database) refuseErasing() error {
	return fmt.Errorf("database %d of the source has no key to copy, so --delete would erase database %d of the destination: %w",
		db.from.database, db.to.database, errEmptySource)
}

func (c *copier) checkExtra(ctx context.Context, db *database, key string) error {
	if exists, err := db.from.exists(ctx, key); exists || err != nil {
		return err
	}
	if c.Delete && !c.VerifyOnly {
		if !db.hasKeys && !c.Force {
			return db.refuseErasing()
		}
		return c.remove(ctx, db, key, !db.wasEmpty)
	}
	exists, err := db.to.exists(ctx, key) // It may have expired on both sides.
	if exists {
		c.differ(&c.report.Extra, db.to, key, "extra")
	}
	return err
}

// remove deletes a key at the destination. A key that was about to expire does not count, since the two clocks may differ.
func (c *copier) remove(ctx context.Context, db *database, key string, foreign bool) error {
	if err := c.checkDiscard(ctx, db, key, foreign); errors.Is(err, errProtected) {
		c.warn(db.to, key, "not deleted: "+err.Error())
		return nil
	} else if err != nil {
		return err
	}
	replies, err := db.to.pipeline(ctx, key, command{name: "PTTL"}, command{name: "UNLINK"})
	if err != nil {
		return err
	}
	left, _ := replies[0].AsInt64()
	if deleted, _ := replies[1].AsBool(); deleted && (left < 0 || left > expirySlack) {
		c.noteWrite(&c.report.Deleted, key)
	}
	return nil
}
