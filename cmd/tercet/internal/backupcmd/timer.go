package backupcmd

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/internal/app/backup"
	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/syncutil"
)

// This file lets the timers of several hosts share a destination.

// In S3, contenders for a lock can all lose, so each tries several times after random pauses.
const (
	lockAttempts = 5
	lockPauseMax = 2 * time.Second
)

// createUnlessRecent locks the destination exclusively. A second backup would find the preferred node busy, and copy
// everything from another.
func (c *creator) createUnlessRecent(ctx context.Context, cl *client.Client, age time.Duration) error {
	status, err := cl.Cluster(ctx)
	if err != nil {
		return err
	}
	cells, err := cl.Cells(ctx)
	if err != nil {
		return err
	}
	lock, err := c.store.Lock(ctx, true)
	for i := 1; i < lockAttempts && errors.Is(err, backup.ErrLocked) && syncutil.Sleep(ctx, rand.N(lockPauseMax)); i++ {
		lock, err = c.store.Lock(ctx, true)
	}
	if errors.Is(err, backup.ErrLocked) && ctx.Err() == nil {
		return c.skip(err.Error())
	} else if err != nil {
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

// check is hidden: it serves `tercet setup`, which runs it with the timer's user and environment.
func (a *app) check() *cobra.Command {
	return &cobra.Command{
		Use:    "check DEST",
		Short:  "Write, list, read and delete a test object",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: a.withStore(func(ctx context.Context, s backup.Store) error {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			return backup.CheckAccess(ctx, s)
		}),
	}
}
