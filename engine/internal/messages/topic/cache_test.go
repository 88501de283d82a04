package topic

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
)

func TestPayloadIsReadOnce(t *testing.T) {
	const consumers = 8
	var cache payloadCache
	cache.Reset(1 << 20)
	if _, err := cache.load(1, 0, func() ([]byte, error) { return nil, proto.ErrMalformed }); !errors.Is(err, proto.ErrMalformed) {
		t.Fatalf("a failed read gave %v", err)
	}
	var reads atomic.Int32
	var started, all sync.WaitGroup
	started.Add(consumers)
	for range consumers {
		all.Go(func() {
			started.Done()
			b, err := cache.load(1, 0, func() ([]byte, error) {
				reads.Add(1)
				started.Wait()
				return []byte("payload"), nil
			})
			if string(b) != "payload" || err != nil {
				t.Errorf("%q, %v", b, err)
			}
		})
	}
	all.Wait()
	if n := reads.Load(); n != 1 {
		t.Errorf("%d reads", n)
	}
}
