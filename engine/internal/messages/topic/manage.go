package topic

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// Create adds an empty topic. The name must be valid and free.
func (ts *Set) Create(name string) *Topic {
	ts.Store.Incarnations++
	t := New(name, ts.Store.Incarnations)
	ts.ByName[name], ts.ByInc[t.Inc] = t, t
	ts.MarkChanged(t)
	ts.Store.Absent = ts.Store.Index
	ts.Store.DirtyBytes.Add(int64(len(name)))
	if ts.Store.Effects != nil {
		ts.Store.Effects.Topics = true
	}
	return t
}

// Delete removes a topic, and reports whether that has freed its name. The next checkpoint deletes
// its rows.
func (ts *Set) Delete(t *Topic) (freed bool) {
	freed = ts.ByName[t.Name] == t
	if freed {
		delete(ts.ByName, t.Name)
	}
	delete(ts.ByInc, t.Inc)
	delete(ts.Dropping, t.Inc)
	for _, upload := range t.copyUploads {
		delete(ts.KeptUploads, upload)
	}
	ts.discardDelayed(t)
	ts.RemovedTopics = append(ts.RemovedTopics, t.Inc)
	ts.Store.DirtyBytes.Add(256)
	return freed
}

// Rename gives a topic a free name, and wakes the readers that are blocked on that name.
func (ts *Set) Rename(t *Topic, name string) {
	ts.Store.NoteKey(t.Name)
	ts.Store.NoteKey(name)
	ts.Store.KeyCreatedOrDeleted(t.Name)
	ts.MarkStreamed(t)
	delete(ts.ByName, t.Name)
	t.Name, t.dirty, t.version, t.watched = name, true, ts.Store.Index, 0
	ts.ByName[name] = t
	if t.openBlock == nil { // CloseBlocks reports a topic with an open block
		ts.Store.NoteAppended(name, ts.Store.Origin)
	}
}

// Configure applies a TopicSet command. A nil s keeps the settings.
func (ts *Set) Configure(t *Topic, s *proto.TopicSettings) {
	t.createdByUpload = 0
	if ts.Store.Level >= feature.Level2 {
		ts.MarkChanged(t)
	}
	if s != nil {
		t.Settings, t.dirty = *s, true
		ts.SetDropping(t, s.DropAcknowledged)
	}
}

// Expire applies EXPIRE to a topic, or with the zero Expiry PERSIST.
func (ts *Set) Expire(t *Topic, expiry kv.Expiry) {
	t.expireAt, t.expireWall = expiry.At, expiry.Wall
	ts.MarkChanged(t)
	ts.MarkStreamed(t)
}

// SetID applies an XSETID command that has been validated.
func (ts *Set) SetID(t *Topic, c *proto.StreamSetID) {
	if proto.Less(c.ID, t.lastID) {
		// XSETID lowers the last ID. The entries with higher IDs were trimmed or have expired, but
		// their blocks may remain, so IDs may no longer rise with offsets.
		t.rewound = true
	}
	t.lastID = c.ID
	if c.EntriesAdded >= 0 {
		t.added = uint64(c.EntriesAdded)
	}
	if c.MaxDeleted != (proto.StreamID{}) {
		t.maxDeleted = c.MaxDeleted
	}
	ts.MarkMetadataChanged(t)
	ts.MarkStreamed(t)
}

// Purge removes all messages of a topic, including delayed ones.
func (ts *Set) Purge(t *Topic) {
	t.RemoveBelow(t.next)
	t.firstIndex, t.firstPos = ts.Store.Index, ts.Store.Pos
	t.version, t.watched = ts.Store.Index, 0
	ts.Store.NoteKey(t.Name)
	// A purge makes the topic's idempotency keys usable again. Their stored rows are never
	// overwritten, so give the topic a new number to hash its keys with.
	ts.Store.Incarnations++
	t.idempotencySalt = ts.Store.Incarnations
	t.usage.IdempotentUntil, t.usage.KeyedUntil = 0, 0
	if b := t.openBlock; b != nil {
		t.cut = Floor{Offset: b.Base, Index: b.Index, Stream: b.Stream}
	} else {
		t.cut = Floor{Offset: t.next, Index: ts.Store.Index, Stream: proto.NextID(t.lastID)}
	}
	t.delayed, t.dirty = 0, true
	if ts.Store.Level >= feature.Level2 {
		ts.discardDelayed(t)
	}
	ts.Store.DirtyBytes.Add(256)
}

// BeginUpload records that an upload to the topic opens. created is set if the upload has created
// the topic, which is then deleted if it stays unused.
func (ts *Set) BeginUpload(t *Topic, created bool) {
	if !created && ts.Store.Level >= feature.Level2 && t.published == 0 {
		// The leader may have proposed to delete this topic, because an earlier upload created it
		// and left it empty. A new version makes that deletion fail.
		created = t.createdByUpload == t.version
		ts.MarkChanged(t)
	}
	if created {
		t.createdByUpload = ts.Store.Index
	}
}
