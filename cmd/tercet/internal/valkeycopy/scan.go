package valkeycopy

import (
	"cmp"
	"context"
	"sync"

	"github.com/valkey-io/valkey-go"
	"golang.org/x/sync/errgroup"
)

const (
	// workers is the most keys in flight; a window admits fewer large ones. Their commands share pipelines.
	workers   = 512
	scanCount = 1000
)

// size returns the number of all keys. It fails if some that match are out of reach.
func (s *side) size(ctx context.Context, match string) (size int64, err error) {
	err = s.eachShard(ctx, match, func(c valkey.DedicatedClient) error {
		ctx, cancel := context.WithTimeout(ctx, replyTimeout)
		defer cancel()
		n, err := c.Do(ctx, c.B().Dbsize().Build()).AsInt64()
		size += n
		return err
	})
	return size, err
}

// forEachKey calls visit concurrently for the keys that match. After each page it calls scanned with an estimate of the keys examined.
func (s *side) forEachKey(ctx context.Context, match string, scanned func(int), visit func(ctx context.Context, key string) error) error {
	group, visiting := errgroup.WithContext(ctx)
	group.SetLimit(workers)
	var active sync.Map // SCAN may return a key twice.
	err := s.eachShard(visiting, match, func(c valkey.DedicatedClient) error {
		for cursor, more := uint64(0), true; more; more = cursor != 0 {
			ctx, cancel := context.WithTimeout(visiting, replyTimeout)
			page, err := c.Do(ctx, c.B().Scan().Cursor(cursor).Match(cmp.Or(match, "*")).Count(scanCount).Build()).AsScanEntry()
			cancel()
			if err != nil {
				return err
			}
			for _, key := range page.Elements {
				if _, twice := active.LoadOrStore(key, nil); !twice {
					group.Go(func() error {
						defer active.Delete(key)
						return visit(visiting, key)
					})
				}
			}
			cursor = page.Cursor
			if match != "" && cursor != 0 {
				scanned(scanCount)
			} else {
				scanned(len(page.Elements))
			}
		}
		return nil
	})
	return cmp.Or(group.Wait(), err)
}
