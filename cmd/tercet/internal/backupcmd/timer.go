package backupcmd

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/backup"
)

// This file lets the timers of several hosts share a destination.

// The random pause between attempts at a lock grows from the first bound to the second. In S3, contenders that try
// together can all lose.
const lockPauseMin, lockPauseMax = 2 * time.Second, time.Minute

// createUnlessRecent locks the destination exclusively. A second backup would find the preferred node busy, and copy
// everything from another. It waits for the lock, whose holder may die or be working for another cluster.
func (c *creator) createUnlessRecent(ctx context.Context, cl *api.Client, age time.Duration) error {
	status, err := cl.Cluster(ctx)
	if err != nil {
		return err
	}
	cells, err := cl.Cells(ctx)
	if err != nil {
		return err
	}
	lock, err := c.store.Lock(ctx, true)
	if errors.Is(err, backup.ErrLocked) {
		c.Note("waiting: %v", err)
	}
	for pause := lockPauseMin; errors.Is(err, backup.ErrLocked) && syncutil.Sleep(ctx, rand.N(pause)); pause = min(2*pause, lockPauseMax) {
		lock, err = c.store.Lock(ctx, true)
	}
	if err != nil {
		return err
	}
	defer lock.Release()
	wanted := backup.Recent{Cluster: status.ClusterID, Age: age, EncryptTo: c.options.EncryptTo, InSet: len(cells.Cells) > 0 && !cells.Detached}
	if m := wanted.Find(ctx, c.store); m != nil {
		return c.skip("backup " + m.ID() + " is recent")
	}
	c.store = backup.WithLock(c.store, lock)
	return c.create(ctx, cl)
}

func (a *app) skip(reason string) error {
	return a.report(map[string]any{"skipped": true, "reason": reason}, "skipped: %s", reason)
}
