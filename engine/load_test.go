package engine

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
)

// Deliveries from a stored block point into its payload only if they are a good part of it.
func TestLoadCopiesFewMessagesOfABlock(t *testing.T) {
	const perBlock = 64
	l := openTest(t, Options{RecentBytes: -1})
	defer l.close()
	body := func(i int) []byte { return fmt.Appendf(nil, "%0100d", i) }
	for first := 0; first < 2*perBlock; first += perBlock {
		publish := &Publish{Topic: "t"}
		for i := range perBlock {
			publish.Messages = append(publish.Messages, NewMessage{Body: body(first + i), Retention: time.Hour})
		}
		l.apply(publish)
	}
	ds := l.apply(&Receive{Topic: "t", Group: "g", Max: 100, Visibility: time.Minute})[0].Deliveries
	for _, c := range []struct {
		name       string
		from, to   int
		sharedUpTo int
	}{
		{"one message", 3, 4, 0},
		{"half a block", 0, perBlock / 2, perBlock / 2},
		{"a block and one message of the next", 0, perBlock + 1, perBlock},
	} {
		loaded := append([]Delivery(nil), ds[c.from:c.to]...)
		again := append([]Delivery(nil), loaded...)
		if err := errors.Join(l.e.Load(loaded), l.e.Load(again)); err != nil {
			t.Fatal(err)
		}
		for i := range loaded {
			if !bytes.Equal(loaded[i].Body, body(c.from+i)) {
				t.Fatalf("%s: message %d is %q", c.name, c.from+i, loaded[i].Body)
			}
			if shared := &loaded[i].Body[0] == &again[i].Body[0]; shared != (c.from+i < c.sharedUpTo) {
				t.Errorf("%s: message %d shares the payload: %v", c.name, c.from+i, shared)
			}
		}
	}
}

func TestPayloadIsReadOnce(t *testing.T) {
	const consumers = 8
	var cache topic.PayloadCache
	cache.Reset(1 << 20)
	if _, err := cache.Load(1, 0, func() ([]byte, error) { return nil, proto.ErrMalformed }); !errors.Is(err, proto.ErrMalformed) {
		t.Fatalf("a failed read gave %v", err)
	}
	var reads atomic.Int32
	var started, all sync.WaitGroup
	started.Add(consumers)
	for range consumers {
		all.Go(func() {
			started.Done()
			b, err := cache.Load(1, 0, func() ([]byte, error) {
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
