package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"tercet.dev/tercet/engine/internal/messages/dedup"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/memfs"
)

// publishKeys publishes a message for each key and returns the IDs of those that hold them.
func publishKeys(l *testLog, keys []string) []proto.MessageID {
	p := &proto.Publish{Topic: "t"}
	for _, k := range keys {
		p.Messages = append(p.Messages, proto.NewMessage{Retention: time.Hour, Key: k})
	}
	r := l.apply(p)[0]
	if r.Code != errs.OK {
		l.t.Fatalf("publishing: %v", r.Code)
	}
	var ids []proto.MessageID
	originals := r.Published.Originals
	for i := range keys {
		id := r.Published.ID(i)
		if id.Kind == proto.KindDuplicate {
			id, originals = originals[0], originals[1:]
		}
		ids = append(ids, id)
	}
	return ids
}

// TestKeysAfterCrash: power is lost before any file operation, among them those between an entry and the writing of its keys.
// Whatever checkpoint is there then, every key is held by the message that brought it.
func TestKeysAfterCrash(t *testing.T) {
	const rounds, perEntry = 3, 400
	fs := memfs.New()
	c := newCrasher(fs, rand.New(rand.NewPCG(7, 8)), 1)
	// Memtables so small that the keys of one checkpoint take several: a crash leaves any part of them.
	l := openTest(t, Options{FS: errorfs.Wrap(fs, c), MemTableBytes: 64 << 10})
	defer l.close()
	c.mu.Lock()
	c.durable = func() uint64 { return l.e.Durable().Index }
	c.mu.Unlock()
	var keys [][]string
	var held [][]proto.MessageID
	for round := range rounds {
		if round == rounds-1 {
			l.e.shard.Dedup.NewKeysMax = 2 * perEntry // Apply itself writes some
		}
		for range 4 {
			var some []string
			for i := range perEntry {
				some = append(some, fmt.Sprint(len(keys), "-", i))
			}
			keys = append(keys, some)
			held = append(held, publishKeys(l, some))
		}
		l.checkpoint()
	}
	c.mu.Lock()
	points := c.points
	c.durable = nil
	c.mu.Unlock()
	checkpoints := map[uint64]bool{}
	for i, p := range points {
		after := &testLog{t: t, o: Options{FS: p.fs, Dir: "engine"}, now: l.now, entries: l.entries[:len(l.entries):len(l.entries)]}
		after.open()
		checkpoints[after.e.Durable().Index] = true
		for k := range keys {
			for j, id := range publishKeys(after, keys[k]) {
				if id != held[k][j] {
					t.Fatalf("crash %d, recovered at %d: key %s is held by %v, want %v", i, after.e.Durable().Index, keys[k][j], id, held[k][j])
				}
			}
		}
		after.close()
	}
	t.Logf("%d crashes", len(points))
	if len(checkpoints) < rounds {
		t.Errorf("recovered at %v only", order.SortedKeys(checkpoints))
	}
}

// TestKeysBesideCheckpoint: a key is found at every moment of its way to the store.
//
//tier:concurrent
func TestKeysBesideCheckpoint(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	stop, done := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			select {
			case <-stop:
				done <- nil
				return
			default:
			}
			if _, err := l.e.Checkpoint(); err != nil {
				done <- err
				return
			}
		}
	}()
	var keys []string
	var held []proto.MessageID
	for i := range 300 {
		// The new ones of this entry, and those of the last ones.
		for k := range 20 {
			keys = append(keys, fmt.Sprint(i, "-", k))
		}
		from := max(0, len(keys)-100)
		for k, id := range publishKeys(l, keys[from:]) {
			if from+k == len(held) {
				held = append(held, id)
			} else if id != held[from+k] {
				t.Fatalf("entry %d: key %s is held by %v, want %v", i, keys[from+k], id, held[from+k])
			}
		}
	}
	close(stop)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// TestKeysAreSecret: where a key goes cannot be worked out without the cluster's secret.
func TestKeysAreSecret(t *testing.T) {
	seen := map[dedup.Hash]bool{}
	for _, secret := range []string{"0123456789abcdef", "1123456789abcdef"} {
		l := openTest(t, Options{})
		l.apply(&proto.Init{ClusterID: "c", Secret: []byte(secret)}, &proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Body: []byte("x")}}})
		seen[l.e.shard.Dedup.HashKey(l.e.shard.Topics.ByName["t"], nil, []byte("key"))] = true
		l.close()
	}
	if len(seen) != 2 {
		t.Fatal("two clusters hash a key alike")
	}
}
