package topic

import (
	"sync"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// Set holds a shard's topics and the caches of their blocks.
type Set struct {
	Store *store.Store
	// detached is set during WithRecordsFrom.
	detached bool
	ByName   map[string]*Topic
	ByInc    map[uint64]*Topic
	// RemovedTopics lists the numbers of the deleted topics whose rows the next checkpoint deletes.
	RemovedTopics []uint64
	// Dropping holds the numbers of the topics whose head has yet to be scanned for acknowledged messages to drop.
	Dropping map[uint64]bool
	// KeptUploads holds the large messages whose parts must outlive the message, because it is a dead letter.
	KeptUploads map[uint64]bool
	Open        []*Topic // the topics that the entry being applied has added a block to
	Delaying    []*Topic // those that it has added delayed messages to
	due         []*Topic // those with delayed messages that it makes deliverable

	recent          []recentEntry // the cached entries are Recent[recentHead:]
	recentHead      int
	RecentBytes     int64
	Headers         *blockCache[*block.Block]
	Payloads        payloadCache
	deploymentNames map[string]uint64 // caches the hashes of deployment names
	publishers      publishers

	// countMu guards Topic.counts, which queries fill too.
	countMu sync.Mutex
}

// Reset forgets all topics.
func (ts *Set) Reset() {
	ts.ByName, ts.ByInc = make(map[string]*Topic), make(map[uint64]*Topic)
	ts.Dropping, ts.KeptUploads = make(map[uint64]bool), make(map[uint64]bool)
	ts.RemovedTopics, ts.Open, ts.Delaying, ts.due = nil, nil, nil, nil
	ts.recent, ts.recentHead, ts.RecentBytes = nil, 0, 0
	_, headers, payloads := ts.cacheLimits()
	ts.Headers = &blockCache[*block.Block]{limit: headers}
	ts.Payloads.Reset(payloads)
}

// Begin starts a log entry.
func (ts *Set) Begin() { ts.Open, ts.Delaying = ts.Open[:0], ts.Delaying[:0] }

// Load reads the topics of the last checkpoint.
func (ts *Set) Load() error {
	ts.publishers = publishers{since: ts.Store.Stamp.Cluster}
	err := ts.Store.Scan(store.RowTopic, func(key, v []byte) error {
		inc, _ := store.KeyPart(key, 0)
		t, err := Parse(inc, v)
		if err != nil {
			return err
		}
		t.Name = ts.Store.OldNames.Share(t.Name)
		ts.ByName[t.Name], ts.ByInc[inc] = t, t
		t.stagedFrom = t.firstIndex // delayed messages purged before this index need no deletion: the checkpoint that saved the topic deleted them
		if t.dropping {
			ts.Dropping[inc] = true
		}
		return nil
	})
	if err != nil {
		return err
	}
	return ts.Store.Scan(store.RowMarks, ts.loadMarks)
}

// LoadFloors reads where the stored blocks of each topic begin.
func (ts *Set) LoadFloors() error {
	ts.Store.Swept = 0
	return ts.Store.Scan(store.RowFloor, func(key, v []byte) error {
		inc, _ := store.KeyPart(key, 0)
		f, err := ParseFloor(v)
		if err != nil {
			return err
		}
		if inc == 0 {
			ts.Store.Swept = int64(f.Offset)
		} else if t := ts.ByInc[inc]; t != nil {
			t.floor, t.gone = f, max(t.first, f.Offset)
		}
		return nil
	})
}

// Save adds the changed topics to a checkpoint. It reports whether the checkpoint also deletes delayed messages of a purged topic.
func (ts *Set) Save(batch lsm.Batch) (purged bool, err error) {
	for _, inc := range order.SortedWhere(ts.ByInc, func(t *Topic) bool { return t.dirty || t.cut.Offset > t.floor.Offset }) {
		t := ts.ByInc[inc]
		if t.dirty {
			t.dirty = false
			ts.Store.Put(batch, t.appendRow(ts.Store.RowBuf[:0]), store.RowTopic, inc)
			ts.encodeMarks(batch, t)
			purged = ts.removePurged(batch, t) || purged
		}
		if t.cut.Offset > t.floor.Offset {
			ts.Store.Packs.Loosen()
			if err := ts.RemoveBlocks(batch, inc, t.floor, t.cut, t.rewound); err != nil {
				return false, err
			}
			t.floor = t.cut
		}
	}
	return purged, nil
}

// MarkMetadataChanged is MarkChanged for a change of t's groups or last ID, which from feature level 6
// aborts no transaction. The exception is a topic that never had a message: if an upload created it, the
// leader deletes it under a watch.
func (ts *Set) MarkMetadataChanged(t *Topic) {
	watched := t.WatchVersion()
	ts.MarkChanged(t)
	if ts.Store.Level >= feature.Level6 && t.published > 0 {
		t.watched = watched
	}
}

// MarkChanged gives t a new version, which aborts the transactions that watch it.
func (ts *Set) MarkChanged(t *Topic) {
	t.version, t.watched, t.dirty = ts.Store.Index, 0, true
	ts.Store.NoteKey(t.Name)
	ts.Store.DirtyBytes.Add(64)
}

// ByNameAt returns the topic of that name that exists at now.
func (ts *Set) ByNameAt(name string, now int64) *Topic {
	if t := ts.ByName[name]; t != nil && (t.expireAt == 0 || t.expireAt > ts.Store.KeyTime(now)) {
		return t
	}
	return nil
}
