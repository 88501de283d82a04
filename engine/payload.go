package engine

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/store"
)

// payload returns a block's payload, or nil if it has been deleted. at is its last known location. With disk set, all caches are bypassed.
func (ts *topicState) payload(topic, base uint64, at pack.Place, disk bool) ([]byte, error) {
	if disk {
		return ts.readPayload(topic, base, at, true)
	}
	return ts.payloads.load(topic, base, func() ([]byte, error) { return ts.readPayload(topic, base, at, false) })
}

// readPayload is payload without the cache.
func (ts *topicState) readPayload(topic, base uint64, at pack.Place, disk bool) ([]byte, error) {
	if at.Length == 0 {
		return nil, nil
	}
	return ts.ReadPack(topic, base, at, disk, func() (pack.Place, error) {
		v, closer, err := ts.DB.Get(ts.Key(store.RowBlock, topic, base))
		if errors.Is(err, pebble.ErrNotFound) {
			return pack.Place{}, nil
		}
		if err != nil {
			return pack.Place{}, fmt.Errorf("engine: reading a block header: %w", err)
		}
		h, err := block.Parse(topic, base, v)
		if err = errors.Join(err, closer.Close()); err != nil {
			return pack.Place{}, err
		}
		return h.At, nil
	})
}
