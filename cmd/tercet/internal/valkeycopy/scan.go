package valkeycopy

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/valkey-io/valkey-go"
	"golang.org/x/sync/errgroup"
)

const (
	// workers is the number of keys in flight. Their commands share pipelines.
	workers   = 64
	scanCount = 1000
)

// primaries returns a client for each shard.
func primaries(ctx context.Context, c valkey.Client) ([]valkey.Client, error) {
	if c.Mode() != valkey.ClientModeCluster {
		return []valkey.Client{c}, nil
	}
	var found []valkey.Client
	nodes := c.Nodes()
	for _, address := range slices.Sorted(maps.Keys(nodes)) {
		// HELLO needs no permission, unlike ROLE and INFO.
		hello, err := nodes[address].Do(ctx, c.B().Hello().Build()).AsMap()
		if err != nil {
			return nil, err
		}
		role := hello["role"]
		if name, _ := role.ToString(); name == "master" || name == "primary" {
			found = append(found, nodes[address])
		}
	}
	if len(found) == 0 {
		return nil, valkey.ErrNoSlot
	}
	return found, nil
}

// size returns the number of keys.
func (s *side) size(ctx context.Context) (size int64, err error) {
	err = s.use(func(c valkey.Client) error {
		shards, err := primaries(ctx, c)
		for _, shard := range shards {
			n, failure := shard.Do(ctx, c.B().Dbsize().Build()).AsInt64()
			size, err = size+n, cmp.Or(err, failure)
		}
		return err
	})
	return size, err
}

// forEachKey calls visit concurrently for the keys that match. After each page it calls scanned with an estimate of the keys examined.
func (s *side) forEachKey(ctx context.Context, match string, scanned func(int), visit func(ctx context.Context, key string) error) error {
	group, visiting := errgroup.WithContext(ctx)
	group.SetLimit(workers)
	var active sync.Map // SCAN may return a key twice.
	err := s.use(func(c valkey.Client) error {
		shards, err := primaries(visiting, c)
		if err != nil {
			return err
		}
		for _, shard := range shards {
			for cursor, more := uint64(0), true; more; more = cursor != 0 {
				page, err := shard.Do(visiting, c.B().Scan().Cursor(cursor).Match(cmp.Or(match, "*")).Count(scanCount).Build()).AsScanEntry()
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
				if cursor = page.Cursor; match != "" && cursor != 0 {
					scanned(scanCount)
				} else {
					scanned(len(page.Elements))
				}
			}
		}
		return nil
	})
	return cmp.Or(group.Wait(), err)
}
