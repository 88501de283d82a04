package valkeycopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// Any change of a key copies all of it. So one of more than largeBytes is postponed until it has settled: for a second
	// without a change for each settleBytes. A busy one is copied only at the cutover.
	largeBytes  = 64 << 10
	settleBytes = 256 << 10
	// retryDelay is the wait after a key has failed for the first time.
	retryDelay = time.Second
)

type location struct {
	db  *database
	key string
}

// A method is how a round treats a key.
type method int

const (
	// compareFirst copies the key if it differs.
	compareFirst method = iota
	// revert is compareFirst with a warning, for a key that has changed only at the destination, and not by this run.
	revert
	// unlessLarge copies a key that has changed at the source without comparing it, or postpones it if it is large.
	unlessLarge
	// overwrite copies a postponed key without comparing it.
	overwrite
)

// round refreshes the keys that have changed, and the postponed ones that are due. A final round postpones no large key.
func (f *follower) round(ctx context.Context, final bool) error {
	postponed := len(f.postponed)
	work, err := f.plan(ctx, final)
	if err != nil {
		return err
	}
	f.update(func() { f.progress = Progress{Following: true, Keys: int64(len(work)), Postponed: postponed} })
	group, refreshing := errgroup.WithContext(ctx)
	group.SetLimit(workers)
	for at, how := range work {
		group.Go(func() error {
			at.db.from.window.enter()
			defer at.db.from.window.leave()
			return f.refresh(refreshing, at, scope{}, how)
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	if f.postponedBytes > namesBytesMax {
		return fmt.Errorf("the source %w (too many keys are large or cannot be copied)", errGap)
	}
	return f.checkProtected()
}

// plan returns the work of a round.
func (f *follower) plan(ctx context.Context, final bool) (map[location]method, error) {
	changed, err := f.source.take(ctx)
	if err != nil {
		return nil, err
	}
	written, err := f.destination.take(ctx)
	if err != nil {
		return nil, err
	}
	for n := range changed.databases {
		if err := f.skipped[n]; err != nil {
			return nil, err
		}
	}
	work := map[location]method{}
	for _, db := range f.databases {
		// An announcement names no database, so each is checked unless it is empty on both sides.
		if !changed.databases[db.from.database] && !written.databases[db.to.database] {
			continue
		}
		how := unlessLarge
		if final {
			how = compareFirst
			if err := f.planGroups(ctx, db, work); err != nil {
				return nil, err
			}
		}
		for key, own := range written.keys {
			switch _, waits := f.postponed[location{db, key}]; {
			case waits:
			case own:
				work[location{db, key}] = compareFirst
			default:
				work[location{db, key}] = revert
			}
		}
		for key := range changed.keys {
			work[location{db, key}] = how
		}
	}
	now := time.Now()
	for at, due := range f.postponed {
		_, again := work[at]
		if final || !again && !due.IsZero() && now.After(due) {
			work[at] = overwrite
		} else if !again {
			continue
		}
		delete(f.postponed, at)
		f.postponedBytes -= len(at.key) + nameOverhead
	}
	return work, nil
}

// planGroups adds the streams whose groups or last IDs differ, because older servers do not announce those changes.
func (f *follower) planGroups(ctx context.Context, db *database, work map[location]method) error {
	return retry(ctx, func() error {
		return db.from.forEachKey(ctx, selection{f.Match, "stream"}, func(int) {}, func(ctx context.Context, key string) error {
			if isTemporary(key) {
				return nil
			}
			state, err := f.compare(ctx, db, key, scope{skipEntries: true})
			if endsRun(err) {
				return err
			}
			if err != nil || state != equal {
				f.update(func() { work[location{db, key}] = compareFirst })
			}
			return nil
		})
	})
}

// refresh makes a key equal, or postpones it.
func (f *follower) refresh(ctx context.Context, at location, s scope, how method) error {
	if how == unlessLarge {
		// If MEMORY USAGE fails, the key counts as small.
		if size, _ := at.db.from.do(ctx, at.key, "MEMORY USAGE").AsInt64(); size > largeBytes {
			f.postpone(at, time.Now().Add(time.Duration(size)*(time.Second/settleBytes)))
			return nil
		}
	}
	if how == revert {
		f.warnOfOtherWriter(ctx, at)
		how = compareFirst
	}
	err := retry(ctx, func() (err error) {
		if how == compareFirst {
			err = f.reconcile(ctx, at.db, at.key, s)
		} else {
			err = f.replace(ctx, at.db, at.key)
		}
		if errors.Is(err, errGone) {
			err = f.removeGone(ctx, at)
		}
		return err
	})
	switch {
	case err == nil || endsRun(err) || errors.Is(err, errEmptySource):
		return err
	case how == overwrite || errors.Is(err, errProtected):
		f.warn(at.db.from, at.key, "not copied: "+err.Error())
		f.postpone(at, time.Time{})
	default: // A key that changes while it is read can fail in many ways.
		f.postpone(at, time.Now().Add(retryDelay))
	}
	return nil
}

// warnOfOtherWriter warns if the destination has a value that the source lacks. Expiry is announced too, so it ignores a key
// that is missing or about to expire. It leaves errors to the refresh that follows.
func (f *follower) warnOfOtherWriter(ctx context.Context, at location) {
	if left, _ := at.db.to.do(ctx, at.key, "PTTL").AsInt64(); left != -1 && left <= expirySlack {
		return
	}
	if state, err := f.compare(ctx, at.db, at.key, scope{}); err == nil && state != equal {
		f.warn(at.db.to, at.key, "another client has written it at the destination, which follows the source; --match can leave it out")
	}
}

// removeGone deletes a key that the source lacks, unless the source has never had a key in its database.
func (f *follower) removeGone(ctx context.Context, at location) error {
	if !f.Force && !at.db.hadKeys.Load() {
		if exists, err := at.db.to.exists(ctx, at.key); err != nil || !exists {
			return err
		}
		return at.db.refuseErasing()
	}
	return f.remove(ctx, at.db, at.key, false)
}

func (f *follower) replace(ctx context.Context, db *database, key string) error {
	if exists, err := db.from.exists(ctx, key); err != nil || !exists {
		return cmp.Or(err, errGone)
	}
	if err := f.checkDiscard(ctx, db, key, false); err != nil {
		return err
	}
	return f.transfer(ctx, db, key, true)
}

func (f *follower) postpone(at location, due time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, known := f.postponed[at]; !known {
		f.postponedBytes += len(at.key) + nameOverhead
	}
	if f.postponedBytes <= namesBytesMax {
		f.postponed[at] = due
	}
}
