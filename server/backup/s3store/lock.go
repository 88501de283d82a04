package s3store

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"tercet.dev/tercet/server/backup"
)

const (
	lockDir         = "locks"
	sharedPrefix    = "backup-"
	exclusivePrefix = "prune-"
	// A holder rewrites its lock object every lockRefresh. One that is lockExpiry old belongs to a dead process.
	lockRefresh = 30 * time.Second
	lockExpiry  = 5 * time.Minute
	// lockValid is the age at which the holder gives up: a deletion that began later could outlast the lock.
	lockValid = lockExpiry - deleteTimeout
)

// lease is a lock object that its holder keeps rewriting. All its times are the server's: the clocks of a suspended machine may
// have stood still.
type lease struct {
	store     *Store
	name      string
	stop      context.CancelFunc
	refresher sync.WaitGroup

	mu sync.Mutex
	// renewed is the latest modification time up to which the lock is known to have been held.
	renewed time.Time
	lost    error
}

// Lock implements backup.Store. It writes a lock object and then looks for conflicting ones; S3 is strongly consistent, so of
// two contenders at least one sees the other.
func (s *Store) Lock(ctx context.Context, exclusive bool) (backup.Lock, error) {
	l := &lease{store: s, name: sharedPrefix + rand.Text()}
	if exclusive {
		l.name = exclusivePrefix + rand.Text()
	}
	err := l.write(ctx)
	if err != nil {
		return nil, err
	}
	ctx, l.stop = context.WithCancel(ctx)
	if l.renewed, err = s.checkLocks(ctx, l.name, exclusive); err != nil {
		l.Release()
		return nil, err
	}
	l.refresher.Go(func() { l.refresh(ctx) })
	return l, nil
}

func (l *lease) path() string { return lockDir + "/" + l.name }

func (l *lease) write(ctx context.Context) error { return l.store.Put(ctx, l.path(), []byte(l.name)) }

func (l *lease) refresh(ctx context.Context) {
	for {
		select {
		case <-time.After(lockRefresh):
			if l.Check(ctx) == nil {
				_ = l.write(ctx) // Check notices if it keeps failing
			}
		case <-ctx.Done():
			return
		}
	}
}

// Check implements backup.Lock.
func (l *lease) Check(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lost != nil {
		return l.lost
	}
	locks, now, err := l.store.objects(ctx, lockDir)
	if err != nil {
		return err
	}
	own, exists := locks[l.name]
	modified := aws.ToTime(own.LastModified)
	// The first gap catches a write that was delayed until after the expiry, and so made the lock look fresh again.
	switch gap := max(modified.Sub(l.renewed), now.Sub(modified)); {
	case !exists:
		l.lost = fmt.Errorf("%w: %s has expired or was deleted", backup.ErrLockLost, l.store.Path(l.path()))
	case gap > lockValid:
		l.lost = fmt.Errorf("%w: %s was not renewed for %s", backup.ErrLockLost, l.store.Path(l.path()), gap.Round(time.Second))
	}
	l.renewed = modified
	return l.lost
}

// Release implements backup.Lock.
func (l *lease) Release() {
	l.stop()
	l.refresher.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_ = l.store.Delete(ctx, l.path()) // otherwise it expires
}

// checkLocks fails if a live lock conflicts with own, and removes expired ones. It returns when own was written.
func (s *Store) checkLocks(ctx context.Context, own string, exclusive bool) (time.Time, error) {
	locks, _, err := s.objects(ctx, lockDir)
	if err != nil {
		return time.Time{}, err
	}
	now := aws.ToTime(locks[own].LastModified)
	for name, o := range locks {
		switch {
		case name == own:
		case now.Sub(aws.ToTime(o.LastModified)) > lockExpiry:
			_ = s.Delete(ctx, lockDir+"/"+name) // the credentials of a backup job may lack the right
		case exclusive || strings.HasPrefix(name, exclusivePrefix):
			return now, fmt.Errorf("%w: %s (the lock of a killed process expires after %s)", backup.ErrLocked, s.Path(lockDir+"/"+name), lockExpiry)
		}
	}
	return now, nil
}
