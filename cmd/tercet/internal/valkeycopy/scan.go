package valkeycopy

import (
	"cmp"
	"context"
	"slices"
	"strconv"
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

// selection chooses keys by a pattern and a type. Empty means any.
type selection struct{ match, kind string }

// scanKeys calls visit with each page of the selected keys, and an estimate of the keys examined for it.
func (s *side) scanKeys(ctx context.Context, which selection, visit func(keys []string, scanned int)) error {
	options := []string{"MATCH", cmp.Or(which.match, "*"), "COUNT", strconv.Itoa(scanCount)}
	if which.kind != "" {
		options = append(options, "TYPE", which.kind)
	}
	return s.eachShard(ctx, which.match, func(c valkey.DedicatedClient) error {
		for cursor, more := uint64(0), true; more; more = cursor != 0 {
			ctx, cancel := context.WithTimeout(ctx, replyTimeout)
			page, err := c.Do(ctx, c.B().Arbitrary("SCAN").Args(strconv.FormatUint(cursor, 10)).Args(options...).Build()).AsScanEntry()
			cancel()
			if err != nil {
				return err
			}
			cursor = page.Cursor
			if which != (selection{}) && cursor != 0 {
				visit(page.Elements, scanCount)
			} else {
				visit(page.Elements, len(page.Elements))
			}
		}
		return nil
	})
}

// count returns the number of keys that match. Unlike DBSIZE, it leaves out expired ones.
func (s *side) count(ctx context.Context, match string) (n int64, err error) {
	err = retry(ctx, func() error {
		n = 0
		return s.scanKeys(ctx, selection{match: match}, func(keys []string, _ int) { n += int64(len(slices.DeleteFunc(keys, isTemporary))) })
	})
	return n, err
}

// forEachKey calls visit concurrently for the selected keys. After each page it calls scanned with an estimate of the keys examined.
func (s *side) forEachKey(ctx context.Context, which selection, scanned func(int), visit func(ctx context.Context, key string) error) error {
	group, visiting := errgroup.WithContext(ctx)
	group.SetLimit(workers)
	var active sync.Map // SCAN may return a key twice.
	err := s.scanKeys(visiting, which, func(keys []string, n int) {
		for _, key := range keys {
			if _, twice := active.LoadOrStore(key, nil); !twice {
				group.Go(func() error {
					defer active.Delete(key)
					return visit(visiting, key)
				})
			}
		}
		scanned(n)
	})
	return cmp.Or(group.Wait(), err)
}
