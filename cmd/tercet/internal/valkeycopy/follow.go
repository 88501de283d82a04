package valkeycopy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tercet.dev/tercet/internal/syncutil"
)

// Following rests on one rule: a key is equal if it compared equal, and neither side has announced it since. So both sides are
// tracked, all keys are compared once, and each round then takes the announced ones. A key that a round writes is announced
// too, and the next round compares it. A round that writes nothing has therefore proved both sides equal.

// Follow makes a run follow the source after it has copied it. It needs Options.Replace and Options.Delete.
type Follow struct {
	// Ready is called when the source's clients can be stopped, and again after each gap in the announcements.
	Ready func()
	// Cutover is closed once they have been. Before all keys have been compared once, that cancels the run.
	Cutover <-chan struct{}
}

const (
	// roundInterval is the least time from one round to the next, and a round that is shorter than caughtUp has caught up.
	roundInterval = 100 * time.Millisecond
	caughtUp      = time.Second
	// stillness is how long nothing must change before a run ends.
	stillness = time.Second
	// gapsMax is the number of gaps after which a run that has not caught up between them stops tracking.
	gapsMax = 3
)

type follower struct {
	*copier
	source, destination *tracker
	// compared is set once all keys have been compared, and gaps counts the gaps since the run last caught up.
	compared bool
	gaps     int
	// lastWritten is the last key that was copied or deleted.
	lastWritten string
	// postponed has the keys that are large or could not be copied, with the time of their next attempt. A key without one
	// waits for a change or the cutover. The copier's lock guards it and postponedBytes.
	postponed      map[location]time.Time
	postponedBytes int
}

func (c *copier) follow(ctx context.Context) error {
	starting, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-c.Follow.Cutover:
			cancel()
		case <-starting.Done():
		}
	}()
	f := &follower{copier: c}
	// The first copy is not tracked, because the destination would announce every key. A refusal should not wait for it.
	tracking := f.whileTracking(starting, func() error { return nil })
	if errors.Is(tracking, errSilent) {
		f.warnSilent(tracking)
	} else if tracking != nil {
		return tracking
	}
	if err := c.pass(starting, false, c.copyKey); err != nil {
		return err
	}
	c.copiedOnce = true
	for tracking == nil {
		comparing := starting
		if f.compared {
			comparing = ctx
		}
		err := f.whileTracking(comparing, func() error {
			if err := f.compareAll(comparing); err != nil {
				return err
			}
			return f.keepUp(ctx)
		})
		switch f.gaps++; {
		case errors.Is(err, errGap) && f.gaps < gapsMax:
			c.warnf("%v, so all keys are compared again; a cutover now would wait for that", err)
		case errors.Is(err, errGap), errors.Is(err, errSilent):
			tracking = err
		default:
			return err
		}
	}
	if err := c.checkProtected(); err != nil {
		return err
	}
	f.warnSilent(tracking)
	c.Follow.Ready()
	<-starting.Done()
	return c.copyAll(ctx)
}

func (f *follower) warnSilent(why error) {
	f.warnf("%v, so the cutover will copy and compare all keys, as without --follow", why)
}

func (f *follower) whileTracking(ctx context.Context, run func() error) (err error) {
	from, to := f.databases[0].from, f.databases[0].to
	if from.tercet {
		return fmt.Errorf("the source %w (Tercet does not announce all changes to a topic)", errSilent)
	}
	if f.source, err = track(ctx, from, f.Match); err != nil {
		return err
	}
	defer f.source.close()
	if f.destination, err = track(ctx, to, f.Match); err != nil {
		return err
	}
	defer f.destination.close()
	f.wrote = func(key string) {
		f.lastWritten = key
		f.destination.mark(key, true) // It must be compared even if it is not announced.
	}
	defer func() { f.wrote = nil }()
	return run()
}

// compareAll compares every key once, and corrects those that differ.
func (f *follower) compareAll(ctx context.Context) error {
	f.postponed, f.postponedBytes = map[location]time.Time{}, 0
	err := f.pass(ctx, true, func(ctx context.Context, db *database, key string) error {
		f.update(func() { db.hasKeys = true })
		return f.refresh(ctx, location{db, key}, f.warning(db, key), compareFirst)
	})
	for _, db := range f.databases {
		// If the source has drained during the first copy, the destination has only this run's copies to lose.
		db.hasKeys = db.hasKeys || !f.compared && db.wasEmpty && db.hadKeys.Load()
	}
	if err == nil {
		err = f.tidy(ctx)
	}
	f.compared = f.compared || err == nil
	return err
}

// keepUp runs rounds until the cutover, and then finishes.
func (f *follower) keepUp(ctx context.Context) error {
	for ready := false; ; {
		began := time.Now()
		if err := f.round(ctx, false); err != nil {
			return err
		}
		select {
		case <-f.Follow.Cutover:
			return f.finish(ctx)
		default:
		}
		if !ready && time.Since(began) < caughtUp {
			ready, f.gaps = true, 0
			f.Follow.Ready()
		}
		select {
		case <-f.Follow.Cutover:
			return f.finish(ctx)
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(roundInterval - time.Since(began)):
		}
	}
}

// finish runs rounds until one has nothing to write, and completes the report.
func (f *follower) finish(ctx context.Context) error {
	var deadline time.Time
	for rounds := 1; ; rounds++ {
		began, before := time.Now(), f.report.Copied+f.report.Deleted
		if err := f.round(ctx, true); err != nil {
			return err
		}
		if rounds == 1 {
			deadline = time.Now().Add(patience)
		} else if f.report.Copied+f.report.Deleted == before {
			return f.conclude(ctx)
		} else if time.Now().After(deadline) {
			return fmt.Errorf("key %.200q still changes: stop the clients of both sides, and copy again", f.lastWritten)
		} else if rounds == 2 {
			f.warnf("key %.200q still changes; waiting up to a minute for the clients of both sides to stop", f.lastWritten)
		}
		if !syncutil.Sleep(ctx, stillness-time.Since(began)) {
			return ctx.Err()
		}
	}
}

// conclude counts the source's keys, and reports those that could not be copied.
func (f *follower) conclude(ctx context.Context) error {
	for at := range f.postponed {
		if err := f.compareKey(ctx, at.db, at.key); err != nil {
			return err
		}
	}
	f.report.Keys = 0
	for _, db := range f.databases {
		n, err := db.from.count(ctx, f.Match)
		if err == nil && db.littered.Load() {
			err = f.removeTemporaries(ctx, db)
		}
		if err != nil {
			return err
		}
		f.report.Keys += n
	}
	return f.copyLibraries(ctx, f.databases[0])
}
