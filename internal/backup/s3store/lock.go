package s3store

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"tercet.dev/tercet/internal/backup"
)

const (
	lockDir         = "locks"
	sharedPrefix    = "backup-"
	exclusivePrefix = "prune-"
	// A holder rewrites its lock object every lockRefresh. One that is lockExpiry old belongs to a dead process.
	lockRefresh = 30 * time.Second
	lockExpiry  = 5 * time.Minute
)

// Lock implements backup.Store. It writes a lock object and then looks for conflicting ones; S3 is strongly consistent, so of
// two contenders at least one sees the other.
func (s *Store) Lock(ctx context.Context, exclusive bool) (unlock func(), err error) {
	own := sharedPrefix + rand.Text()
	if exclusive {
		own = exclusivePrefix + rand.Text()
	}
	write := func(ctx context.Context) error { return s.Put(ctx, lockDir+"/"+own, []byte(own)) }
	if err := write(ctx); err != nil {
		return nil, err
	}
	held, release := context.WithCancel(ctx)
	var refresher sync.WaitGroup
	refresher.Go(func() {
		for {
			select {
			case <-time.After(lockRefresh):
				_ = write(held) // if the server is unreachable, the holder's own requests fail too
			case <-held.Done():
				return
			}
		}
	})
	unlock = func() {
		release()
		refresher.Wait()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		_ = s.Delete(ctx, lockDir+"/"+own) // otherwise it expires
	}
	if err := s.checkLocks(ctx, own, exclusive); err != nil {
		unlock()
		return nil, err
	}
	return unlock, nil
}

// checkLocks fails if a live lock conflicts with own, and removes expired ones. Ages are measured by the server's clock.
func (s *Store) checkLocks(ctx context.Context, own string, exclusive bool) error {
	locks, err := s.objects(ctx, lockDir)
	if err != nil {
		return err
	}
	now := aws.ToTime(locks[own].LastModified)
	for name, o := range locks {
		switch {
		case name == own:
		case now.Sub(aws.ToTime(o.LastModified)) > lockExpiry:
			_ = s.Delete(ctx, lockDir+"/"+name) // the credentials of a backup job may lack the right
		case exclusive || strings.HasPrefix(name, exclusivePrefix):
			return fmt.Errorf("%w: %s (the lock of a killed process expires after %s)", backup.ErrLocked, s.Path(lockDir+"/"+name), lockExpiry)
		}
	}
	return nil
}
