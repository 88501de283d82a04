package shard

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/document"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/messages/delay"
	"tercet.dev/tercet/engine/internal/messages/idempotency"
	"tercet.dev/tercet/engine/internal/messages/publish"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/session"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// Shard is the whole state of one shard.
type Shard struct {
	Store     *store.Store
	Sessions  *session.Table
	Documents *document.Tables
	Topics    *topic.Set
	Groups    *group.Set
	Dedup     *idempotency.Keys
	Delays    *delay.Set
	Uploads   *upload.Set
	Keyspace  *keyspace.State
	Publisher *publish.Publisher
	// Connections has the results that connectors may still need.
	Connections *session.Connections

	// The following fields describe the entry being applied.

	Copied  int64 // bytes copied by COPY commands
	Advance int64 // milliseconds by which Advance commands move the clocks
	// EffectsApplied counts the ScriptEffects commands applied so far in this log entry. RowsBefore is the hash of the keyspace's rows
	// before the entry.
	EffectsApplied, RowsBefore uint64
	// Fenced is set if this log entry was proposed while the leader held back key writes (it has a Fence command). Committed is set once
	// the entry has committed a transaction.
	Fenced, Committed bool
	// Route is set while a command runs that is wrapped in a seal command.
	Route Route
	// Deliveries is a buffer that each receive reuses.
	Deliveries []proto.Delivery

	// BeforeStore, if set, runs before each log entry's rows are written. The crash tests use it to break the crash-safety rules 16(b) and
	// (c) of DESIGN.md on purpose, to show that the tests notice.
	BeforeStore func() error
}

// New connects the parts of an empty shard.
func New(c store.Config) *Shard { return On(store.New(c)) }

// On is New for a given empty store.
func On(st *store.Store) *Shard {
	ts := &topic.Set{Store: st}
	dt := &document.Tables{Store: st}
	gs := group.NewSet(ts, dt.KeepsAcknowledged)
	ik := &idempotency.Keys{Store: st, NewKeysMax: idempotency.NewKeysMax}
	dq := &delay.Set{Store: st, Topics: ts, Groups: gs, ChangesMax: limits.DelayedChangesMax}
	us := &upload.Set{Store: st, Topics: ts, Delays: dq}
	cs := &session.Connections{Release: func(id uint64) { us.AbortUpload(id) }}
	return &Shard{Store: st, Sessions: &session.Table{}, Connections: cs, Documents: dt, Topics: ts, Groups: gs,
		Dedup: ik, Delays: dq, Uploads: us, Keyspace: &keyspace.State{Store: st, Documents: dt, Topics: ts, Groups: gs, Uploads: us},
		Publisher: &publish.Publisher{Store: st, Topics: ts, Groups: gs, Delays: dq, Dedup: ik, Documents: dt}}
}

func (sh *Shard) resetMemory() {
	sh.Store.State = store.State{}
	sh.Store.LogBytes.Store(0)
	sh.Store.DirtyBytes.Store(0)
	sh.Store.ResetSpill()
	sh.Topics.Reset()
	sh.Groups.Reset()
	for _, p := range sh.Parts() {
		p.Reset()
	}
}

// Load reads the last checkpoint from the open store into memory.
func (sh *Shard) Load() (err error) {
	defer sh.Store.RecoverPageFault(&err)
	sh.Store.OldNames = sh.names()
	defer func() { sh.Store.OldNames = nil }()
	sh.resetMemory()
	var have bool
	err = sh.Store.Scan(store.RowState, func(key, v []byte) (err error) {
		have = true
		sh.Store.State, err = store.ParseState(v)
		return err
	})
	if err != nil {
		return err
	}
	sh.Store.PublishLevelAndSecret()
	if !have {
		sh.Store.Durable.Store(nil)
		sh.Store.Swept = 0
		return nil
	}
	if err := sh.Store.Scan(store.RowPack, sh.Store.LoadPack); err != nil {
		return err
	}
	if err := sh.loadTopics(); err != nil {
		return err
	}
	if err := sh.Store.Scan(store.RowString, sh.Keyspace.LoadString); err != nil {
		return err
	}
	for _, t := range sh.Topics.ByInc {
		sh.Keyspace.ScheduleExpiry(t.Inc, t.Name, t.ExpireAt())
	}
	for _, p := range sh.Parts() {
		scan := sh.Store.Scan
		if p == sh.Documents && sh.Store.Window != nil {
			scan = sh.checkDocuments
		}
		if err := p.Load(scan); err != nil {
			return err
		}
	}
	sh.Groups.Recount()
	s := sh.Store.CloneState()
	sh.Store.Durable.Store(&s)
	return nil
}

// BuildIndexes follows Load in a shard that will serve.
func (sh *Shard) BuildIndexes() (err error) {
	defer sh.Store.RecoverPageFault(&err)
	keyed.BuildIndexes(sh.Groups)
	return sh.Delays.BuildDebounceIndex()
}

// SetLevel changes the feature level and migrates every group's unacknowledged messages to that level's chunk size. The next checkpoint
// writes the new rows and the level in one batch. The limits of feature level 2 bound the work.
func (sh *Shard) SetLevel(level uint32) {
	for _, g := range sh.Groups.All {
		if g != nil {
			g.Fold() // process the leases that have already ended now, under the old feature level's rules
		}
	}
	from := sh.Store.Level
	migrates := sh.Store.Level < feature.Level3 && level >= feature.Level3
	accounts := sh.Store.Level < feature.Level4 && level >= feature.Level4
	sh.Store.Level = level
	if migrates {
		sh.Keyspace.MigrateKeys()
	}
	sh.Store.NoteWall(sh.Store.Stamp.Cluster)
	if from < feature.Level6 && level >= feature.Level6 {
		sh.Store.DateOffset = sh.Store.Stamp.Wall - sh.Store.Stamp.Cluster
	}
	sh.Groups.Upgrade(feature.RulesOf(from))
	if accounts {
		for _, t := range sh.Topics.ByInc {
			t.InferUsage(sh.Store.Stamp.Cluster, group.Of(t).UsedByValkey())
		}
	}
}

// Begin starts an entry: it sets the applied index and resets the per-entry state and budgets of all packages. The caller holds Mu until
// End.
func (sh *Shard) Begin(index, term uint64, entry []byte, fx *proto.Effects) {
	sh.Store.Index, sh.Store.Term = index, term
	sh.Store.Applying, sh.Store.Entry, sh.Store.Effects, sh.Store.Pos = true, entry, fx, uint32(sh.Store.Incarnations/store.RecoverySkip)<<24
	sh.Advance, sh.Copied, sh.Fenced, sh.Committed = 0, 0, false, false
	sh.EffectsApplied, sh.RowsBefore = 0, sh.Keyspace.Rows.Hash
	sh.Keyspace.Rows.BeginEntry()
	sh.Keyspace.Budget, sh.Keyspace.RowBytesExempt = kv.Budget{Command: limits.StepWorkMax}, 0
	sh.Uploads.NewParts, sh.Uploads.NewLarge = sh.Uploads.NewParts[:0], sh.Uploads.NewLarge[:0]
	sh.Topics.Begin()
	sh.Groups.Begin()
}

// WriteEntry writes the blocks, delayed messages and upload parts of the entry, and adds the blocks to the cache of recent entries.
func (sh *Shard) WriteEntry(entry []byte) error {
	if sh.BeforeStore != nil {
		if err := sh.BeforeStore(); err != nil {
			return err
		}
	}
	if sh.Dedup.NewKeys.Len() >= sh.Dedup.NewKeysMax {
		if err := sh.Dedup.SpillKeys(); err != nil {
			return err
		}
	}
	if len(sh.Topics.Open) == 0 && len(sh.Topics.Delaying) == 0 && len(sh.Uploads.NewParts) == 0 && len(sh.Uploads.NewLarge) == 0 && !sh.Delays.Extends() {
		return nil
	}
	size := 128 * len(sh.Uploads.NewParts)
	for _, t := range sh.Topics.Delaying {
		for i := range t.NewDelayed() {
			size += int(t.NewDelayed()[i].Size) + 128
		}
	}
	for _, t := range sh.Topics.Open {
		size += 512 + len(t.OpenBlock().Retention)*4
	}
	batch := sh.Store.DB.NewBatchWithSize(size)
	defer func() { _ = batch.Close() }()
	blocks, err := sh.Topics.PutBlocks(batch, entry)
	if err != nil {
		return err
	}
	sh.Topics.DrainDelayed(func(t *topic.Topic) { sh.Delays.PutRows(batch, t, entry) })
	sh.Delays.PutReplaced(batch)
	sh.Delays.PutExtensions(batch)
	if err := sh.Uploads.PutParts(batch); err != nil {
		return err
	}
	sh.Uploads.NewLarge = sh.Uploads.NewLarge[:0]
	clear(sh.Uploads.NewParts) // drop the upload parts, which reference the log entry's buffer
	sh.Uploads.NewParts = sh.Uploads.NewParts[:0]
	sh.Store.Throttle()
	if err := batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("writing blocks: %w", err)
	}
	sh.Topics.CloseBlocks(entry, blocks)
	return nil
}

// End drops the references to the entry, and publishes the feature level and the secret to readers that take no lock.
func (sh *Shard) End() {
	sh.Store.Applying, sh.Store.Entry, sh.Store.Effects = false, nil, nil
	sh.Keyspace.EndStep()
	sh.Store.PublishLevelAndSecret()
}

// NextTick returns the cluster time at which background work next needs a log entry: a delayed message, an upload's timeout, acknowledged
// messages to drop, undelivered ones to park, a large group's upkeep, or a key's expiry.
func (sh *Shard) NextTick() (cluster int64, ok bool) {
	at := min(sh.Delays.DelayNext, sh.Groups.Parking.Next(), sh.Groups.Large.NextUpkeep())
	if len(sh.Topics.Dropping) > 0 || sh.Groups.Sweeping() {
		at = sh.Store.Stamp.Cluster
	}
	for _, u := range sh.Uploads.ByID {
		at = min(at, u.Deadline)
	}
	if len(sh.Keyspace.Expiries) > 0 {
		at = min(at, sh.Keyspace.Expiries[0].At-sh.Store.Downtime)
	}
	if next := sh.Keyspace.Sweeper.Next(); sh.Store.Level >= feature.Level3 && next != order.Never {
		at = min(at, next-sh.Store.Downtime)
	}
	return at, at != order.Never
}

// Parts lists the packages that implement store.StatePart. Their order is part of the state hash, which replicas of different releases compare.
func (sh *Shard) Parts() []store.StatePart {
	return []store.StatePart{sh.Sessions, sh.Documents, sh.Delays, sh.Uploads, sh.Dedup, sh.Keyspace, sh.Connections}
}
