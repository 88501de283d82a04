package control

import (
	"context"
	"encoding/json"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// XREAD changes nothing in the engine, so the root records it here. A move would break such a reader.

const (
	// readersTable has, by topic, the time of a recent XREAD. Only the root has it.
	readersTable = "stream-readers"
	// readerLife is for how long a read keeps its topic in the root, and readerRefresh how often a node
	// records the reads of one topic.
	readerLife, readerRefresh = 7 * 24 * time.Hour, time.Hour
)

// NoteReader records that a Valkey client reads a topic without a group.
func (c *Control) NoteReader(ctx context.Context, topic string) {
	if !route.ValidTopic(topic) {
		return
	}
	noted, now := c.readers.Get(topic, func() *atomic.Int64 { return new(atomic.Int64) }), c.node.WallTime()
	if now.Sub(time.UnixMilli(noted.Load())) < readerRefresh {
		return
	}
	s, _ := query.With(c.node.StaleQuery, query.Seal{Topic: topic}) // without an answer, the read is recorded
	if s.Streamed || s.Epoch != 0 {
		return // it needs no record, until it is deleted and created again
	}
	if _, err := query.With(c.node.StaleQuery, query.Topic{Name: topic}); err != nil {
		return // the read of its first message records it
	}
	value, _ := json.Marshal(now) // plain data
	if _, err := c.net.Write(ctx, &proto.Document{Table: readersTable, Key: topic, Value: value}); err != nil {
		now = now.Add(time.Second - readerRefresh) // a read in a second tries again
	}
	noted.Store(now.UnixMilli())
}

// checkReaders refuses to give a route to a topic that a Valkey client reads.
func (c *Control) checkReaders(ctx context.Context, topic string) error {
	var last time.Time
	if _, err := c.net.Get(ctx, route.Root, readersTable, topic, &last); err != nil || c.node.WallTime().Sub(last) > readerLife {
		return err
	}
	return refuse("move its consumers to HTTP; the topic can move 7 days after the last XREAD",
		"the topic is read as a Valkey stream, and streams stay in the first cell")
}

// expireReaders deletes the records that are older than readerLife.
func (c *Control) expireReaders(ctx context.Context, _ *network.View) error {
	return c.deleteWhere(ctx, readersTable, func(d proto.StoredDocument) bool {
		var last time.Time
		return json.Unmarshal(d.Value, &last) == nil && c.node.WallTime().Sub(last) > readerLife
	})
}
