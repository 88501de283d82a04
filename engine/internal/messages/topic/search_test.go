package topic_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/topictest"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestIndexesAreSparseFromLevel5(t *testing.T) {
	for level, want := range map[uint32]int{feature.Level4: 64, feature.Level5: 4} {
		l := topictest.New(t)
		l.Store.Level = level
		for range 64 {
			l.Publish(topic.Message{})
		}
		for _, kind := range []byte{store.RowByIndex, store.RowByStream} {
			rows := 0
			l.Must(l.Store.Scan(kind, func(_, _ []byte) error { rows++; return nil }))
			l.Want(fmt.Sprintf("rows %c at level %d", kind, level), rows, want)
		}
	}
}

// Each round deletes some blocks as a checkpoint would, adds wrong index rows, and looks up every
// message by both of its IDs.
func TestLookupsDoNotDependOnIndexRows(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for round := range 15 {
		l := topictest.New(t)
		l.Store.Level, l.Store.Config.RecentBytes = feature.Level4, random.Int64N(4<<10)
		for i := range 100 {
			if i == round {
				l.Store.Level = feature.Level5
			}
			l.Publish(make([]topic.Message, []int{1, 1, 1, 1, 1, 2, 3, 20}[random.IntN(1+round%8)])...)
			l.Advance(time.Duration(random.IntN(2)) * time.Millisecond)
		}
		l.Store.PublishLevelAndSecret()
		end := l.Topic.Next()
		ids, streamIDs := make([]proto.MessageID, end), make([]proto.StreamID, end)
		l.Write(func(batch lsm.Batch) {
			dead := false
			for off := range end {
				b, i := l.At(off)
				ids[off], streamIDs[off] = b.ID(0, i), b.StreamOf(i)
				if i == 0 {
					dead = random.IntN(5) < round%5
				}
				// Losing every indexed block leaves only bisection.
				if dead || round%3 == 0 && topic.Indexed(b, feature.Level5) {
					deleteAt(l, off)
					l.Must(l.Topics.RemoveBlock(batch, b.Topic, b.Base, &topic.GoneBlocks{Packs: map[uint64]bool{}}))
				}
				if wrong := random.Uint64N(2 * end); round%2 == 1 && random.IntN(20) == 0 {
					l.Store.Put(batch, binary.AppendUvarint(nil, wrong), store.RowByIndex, b.Topic, b.Index)
					l.Store.Put(batch, nil, store.RowByStream, b.Topic, b.Stream.Ms, b.Stream.Seq, wrong)
				}
			}
		})
		l.Topics.Headers.Reset(random.Int64N(64 << 10))
		next := -1 // the first live offset at or after off
		for off := int(end) - 1; off >= 0; off-- {
			want := -1
			if !l.Topic.Removed(uint64(off)) {
				want, next = off, off
			}
			found := offsetIn(l)
			l.Want(fmt.Sprint("round ", round, ", by ID"), found(l.Topics.ByID(l.Topic, ids[off])), want)
			l.Want("by stream ID", found(l.Topics.FirstFromID(l.Topic, streamIDs[off], l.Now())), next)
			ids[off].Index++
			l.Want("in an entry without messages", found(l.Topics.ByID(l.Topic, ids[off])), -1)
		}
	}
}

// offsetIn returns a function that turns the result of a lookup into an offset, or -1.
func offsetIn(l *topictest.Log) func(*block.Block, uint32, error) int {
	return func(b *block.Block, i uint32, err error) int {
		l.Must(err)
		if b == nil {
			return -1
		}
		return int(b.Base) + int(i)
	}
}
