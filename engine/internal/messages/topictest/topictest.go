// Package topictest gives the tests of the state packages one topic in an in-memory store.
package topictest

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// Log is a topic whose store is always in the middle of a log entry.
type Log struct {
	T      *testing.T
	Store  *store.Store
	Topics *topic.Set
	Topic  *topic.Topic
}

// New returns an empty topic at the highest feature level.
func New(t *testing.T) *Log {
	st := store.New(store.Config{Dir: "db", FS: vfs.NewMem(), Logger: hclog.NewNullLogger(),
		Spawn: func(f func()) { f() }, CacheBytes: 1 << 20, MemTableBytes: 1 << 20, PackBytes: store.PackBytes,
		ResidentSlots: store.ResidentSlots(0), PageShift: 2, ScanLimit: 1000, LookAhead: 1000, SegmentMessages: 2})
	l := &Log{T: t, Store: st, Topics: &topic.Set{Store: st}}
	db, err := st.OpenDB("db", store.ReadWrite)
	l.Must(err)
	st.DB, st.Packs = db, st.NewPacks("db")
	t.Cleanup(func() {
		st.Packs.Close()
		l.Must(db.Close())
	})
	st.Level, st.Index, st.Applying = feature.Max, 1, true
	st.Stamp = proto.Stamp{Cluster: 1_000_000, Wall: 1_700_000_000_000}
	l.Topics.Reset()
	l.Topic = l.Topics.Create("t")
	return l
}

// Must ends the test if err is not nil.
func (l *Log) Must(err error) {
	if err != nil {
		l.T.Helper()
		l.T.Fatal(err)
	}
}

// Want fails the test unless got and want print alike.
func (l *Log) Want(what string, got, want any) {
	if fmt.Sprint(got) != fmt.Sprint(want) {
		l.T.Helper()
		l.T.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// Now returns the cluster time of the current entry.
func (l *Log) Now() int64 { return l.Store.Stamp.Cluster }

// Record adds a record for m to the current entry, and returns m with its position and size.
func (l *Log) Record(m topic.Message) *topic.Message {
	st := l.Store
	m.Pos, m.Start = st.Pos, uint32(len(st.Entry))
	st.Entry = proto.AppendRecord(st.Entry, &proto.NewMessage{Body: []byte("body")})
	m.Size = uint32(len(st.Entry)) - m.Start
	m.Whole = m.Size
	st.Pos++
	return &m
}

// Publish appends messages as one block, and starts the next entry.
func (l *Log) Publish(messages ...topic.Message) {
	for _, m := range messages {
		id, _ := l.Topic.NextStreamID(uint64(l.Store.Stamp.Wall), 1)
		l.Topics.Append(l.Topic, l.Record(m), id, len(messages))
	}
	l.Topics.FinishPublish(l.Topic, 0)
	l.Write(func(batch lsm.Batch) {
		blocks, err := l.Topics.PutBlocks(batch, l.Store.Entry)
		l.Must(err)
		l.Topics.CloseBlocks(l.Store.Entry, blocks)
	})
	l.Advance(0)
}

// Advance starts the next entry, d later.
func (l *Log) Advance(d time.Duration) {
	st := l.Store
	st.Index, st.Entry, st.Pos = st.Index+1, nil, 0
	st.Stamp.Cluster += d.Milliseconds()
	st.Stamp.Wall += d.Milliseconds()
	l.Topics.Begin()
}

// At returns the block of the message at an offset, and its index there.
func (l *Log) At(off uint64) (*block.Block, uint32) {
	b, i, err := l.Topics.BlockAt(l.Topic, nil, off)
	l.Must(err)
	return b, i
}

// Write commits the batch that fill has filled.
func (l *Log) Write(fill func(lsm.Batch)) {
	batch := l.Store.DB.NewBatch()
	fill(batch)
	l.Must(errors.Join(batch.Commit(pebble.NoSync), batch.Close()))
}

// Reload saves the changed topics as a checkpoint does, and loads all topics into a new set.
func (l *Log) Reload() *topic.Set {
	l.Write(func(batch lsm.Batch) {
		l.Topics.SaveRemoved(batch)
		_, err := l.Topics.Save(batch)
		l.Must(err)
	})
	loaded := &topic.Set{Store: l.Store}
	loaded.Reset()
	l.Must(loaded.Load())
	return loaded
}
