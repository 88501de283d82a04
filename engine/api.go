package engine

import (
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/waiter"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// Poppable returns how many elements a key has at a cluster time, or -1 if it holds another type.
func (e *Engine) Poppable(key proto.PopKey, now int64) (int, error) {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return keys.Poppable(e.shard, key, now)
}

// Checkpoint writes the changed state, the deletions of dead rows and the applied index in one atomic batch, and waits until it is on disk.
// The log below that index is then no longer needed. It may run concurrently with Apply, which it blocks only while encoding. Rows of
// entries applied meanwhile may reach the disk with it; after a crash, reads ignore such rows until their entries are replayed (rule 16(a)
// in DESIGN.md).
func (e *Engine) Checkpoint() (proto.Meta, error) { return checkpoint.Write(e.shard) }

// Full reports whether the shard has reached its limit of unacknowledged messages. Consumer groups then receive new messages only up to a
// small guaranteed allowance.
func (e *Engine) Full() bool {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Groups.Limit.Full
}

// NextTick returns the cluster time at which the engine next needs a log entry for background work: a delayed message, an abandoned
// upload's timeout, acknowledged messages still to drop, or a key's expiry, which blocked or caching clients must learn of. The leader
// proposes a Tick at that time.
func (e *Engine) NextTick() (cluster int64, ok bool) {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.NextTick()
}

// Err returns the error that stopped the engine, or nil.
func (e *Engine) Err() error { return e.shard.Store.Err() }

// Level returns the replicated feature level. It does not wait for Apply.
func (e *Engine) Level() uint32 { return e.shard.Store.CurrentLevel() }

// Durable returns the log position of the last durable checkpoint, or the zero Meta if there is none.
func (e *Engine) Durable() proto.Meta { return e.shard.Store.DurableMeta() }

// StateHash returns the applied index and a hash that must be equal on all replicas at that index. It covers the entries applied so far and
// the state in memory. It reads a chunk of unacknowledged messages from disk only if a lease or message in it has expired since its
// eviction.
func (e *Engine) StateHash() (index uint64, hash uint64) { return checkpoint.StateHash(e.shard) }

// FullHash is StateHash plus the stored rows of all applied entries that still have a live message. It reads the whole store and
// blocks Apply, so it is meant for tests and diagnosis.
func (e *Engine) FullHash() (index uint64, hash uint64, err error) {
	return checkpoint.FullHash(e.shard)
}

// Load reads the payloads of deliveries returned by Apply or Query. It is safe for concurrent use. Bodies may point into the engine's
// caches and must not be modified. A message that was deleted in the meantime is marked Gone; Load still loads the others and then returns
// errs.MessageNotFound.
func (e *Engine) Load(ds []proto.Delivery) error { return e.shard.Topics.LoadDeliveries(ds) }

// Park reports whether a receive would find nothing at now and can therefore wait as a long poll. That requires all of
// its groups to exist and have nothing deliverable. In that case Park calls register under the lock that Apply takes,
// and Effects reports any later change that makes a message deliverable. With a nil register, Park only checks.
//
// If a group is at its limit and r.Park is not set, Park returns false so that Apply can return the error.
func (e *Engine) Park(r *proto.Receive, now proto.Stamp, register func()) (parked bool, err error) {
	e.shard.Store.Mu.Lock()
	defer e.shard.Store.Mu.Unlock()
	return waiter.TryWait(e.shard.Groups, r, now, register)
}

// HasTopic reports whether a topic exists.
func (e *Engine) HasTopic(name string) bool {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Topics.ByName[name] != nil
}

// NextDue returns the next cluster time at which a message of the group becomes deliverable or one of its leases expires. The caller should
// then propose a waiting receive or a Tick. The time is after the last applied entry's; messages that are already deliverable are reported
// by Park and Effects instead.
func (e *Engine) NextDue(topic, group string) (cluster int64, ok bool) {
	e.shard.Store.Mu.Lock()
	defer e.shard.Store.Mu.Unlock()
	return waiter.NextDue(e.shard.Groups, topic, group)
}

// SetDiskPressure tells the engine whether its disk is nearly full. Checkpoints then also compact payload files (packs) with too little
// garbage to be compacted otherwise.
func (e *Engine) SetDiskPressure(on bool) { e.shard.Store.Pressure.Store(on) }

// SetDiskReserve tells the engine the free space below which the node refuses publishes. Copies of dead letters leave
// half of it alone.
func (e *Engine) SetDiskReserve(bytes int64) { e.shard.Store.Reserve.Store(bytes) }

// LimitReads sets whether the engine reads payloads from disk one small piece at a time, and runs one compaction at a time, so that
// the log's syncs do not queue behind them.
func (e *Engine) LimitReads(on bool) { e.shard.Store.Reads.SetNarrow(on) }

// NeedsReclaim reports whether a checkpoint as of cluster time now would free disk space. The engine's time advances only with entries,
// so the caller proposes a Tick first.
func (e *Engine) NeedsReclaim(now int64) bool { return checkpoint.NeedsReclaim(e.shard.Keyspace, now) }

// DiskUsage returns the disk usage at cluster time now. It reads no rows.
func (e *Engine) DiskUsage(now int64) proto.DiskUsage {
	return checkpoint.DiskUsage(e.shard.Store, now)
}

// LoadResult loads the payloads of a result's deliveries and stream entries. An entry whose payload a checkpoint has removed meanwhile
// stays pending and is omitted. In a read of a consumer's history it is marked Deleted instead.
func (e *Engine) LoadResult(r *proto.Result) error { return e.shard.Topics.LoadResult(r) }

// BusyMarks counts the "busy" notices (Fence.Busy) applied on this node. The leader logs them while it runs long transactions, so that
// waiting commands do not time out. It also rises while a large commit is applied. It takes no lock.
func (e *Engine) BusyMarks() uint64 { return e.shard.Keyspace.Busy() }

// Unwrap returns the result that r carries if r.Wrapped() is true: a transaction's result, encoded in r or stored in the upload r.Upload.
// In the second case this engine must have applied r's log entry, and the caller aborts the upload afterwards.
func (e *Engine) Unwrap(r *proto.Result) (proto.Result, error) {
	return apply.Unwrap(e.shard.Uploads, r)
}

// LoadPart returns one part of a large message's body; number is from 0 to Parts-1, and all parts but the last have
// limits.PartBytes. A message that expired meanwhile is errs.MessageNotFound. It may be called from any goroutine, on
// any node that has applied the message's entry.
func (e *Engine) LoadPart(l proto.Large, number uint32) (data []byte, err error) {
	return e.shard.Uploads.LoadPart(l, number)
}

// DeliveryLimit returns how often a message that an encoded receive on these groups takes may be delivered, or 0 for
// no limit. That is 1 for XREADGROUP NOACK, and otherwise the lowest limit among the groups.
func (e *Engine) DeliveryLimit(receive []byte, groups []proto.GroupRef) (limit uint64) {
	if proto.NoAckRead(receive) != nil {
		return 1
	}
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	for _, ref := range groups {
		if t := e.shard.Topics.ByName[ref.Topic]; t != nil {
			if g := group.Of(t).ByName[ref.Group]; g != nil {
				limit = settings.Strictest(limit, uint64(g.Policies.FewestDeliveries()))
			}
		}
	}
	return limit
}
