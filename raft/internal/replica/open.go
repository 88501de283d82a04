package replica

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"
	"golang.org/x/time/rate"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/raft/internal/clock"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/insync"
	"tercet.dev/tercet/raft/internal/logstore"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/internal/tasks"
	"tercet.dev/tercet/raft/internal/transport"
	"tercet.dev/tercet/wal"
)

// Open opens the engine and the group's shard of the log, and replays the entries known to be committed (R2). Corruption is reported
// as a *datadir.StartError.
//
// Replay cannot fetch a damaged payload, because the node has no connections yet. Open then starts over and stops before the entry that needs
// it, which Raft applies later.
func Open(cfg Config) (*Replica, error) {
	for limit := uint64(math.MaxUint64); ; {
		r, err := open(cfg, limit)
		stalled, ok := errors.AsType[*stalledReplay](err)
		if !ok {
			return r, err
		}
		limit = stalled.index - 1
		cfg.Logger.Warn("an entry needs a damaged payload; it will be applied once other nodes are connected", "index", stalled.index)
	}
}

// stalledReplay ends a replay at an entry that needs an unavailable payload.
type stalledReplay struct{ index uint64 }

func (e *stalledReplay) Error() string {
	return fmt.Sprintf("entry %d needs a damaged payload", e.index)
}

// open opens the replica, and replays no entry above limit.
func open(cfg Config, limit uint64) (*Replica, error) {
	var replaying atomic.Bool
	store := cfg.Store
	store.OnFatal = func(err error) {
		if cfg.Store.OnFatal != nil && !(replaying.Load() && errors.Is(err, integrity.ErrUnavailable)) {
			cfg.Store.OnFatal(err)
		}
	}
	eng, err := engine.Open(store)
	if refusal := damagedStore(cfg.ID, err); refusal != nil {
		return nil, refusal
	}
	if err != nil {
		return nil, err
	}
	r := &Replica{Engine: eng, cfg: cfg, log: cfg.Logger, tasks: tasks.New(), notify: make(chan bool, 64),
		silence: silence{pingedAt: make(map[proto.NodeID]time.Time)},
		policy:  insync.New(cfg.ZoneTimeout), synced: &syncedLog{log: cfg.WAL, now: time.Now}, warnRetain: rate.Sometimes{Interval: 10 * time.Second}}
	r.policy.SlowMargin = cfg.SlowMargin
	r.machine = &machine{r: r, last: Head(eng)}
	r.boundariesChanged = make(chan struct{}, 1)
	r.appliedSignal.init()
	r.config.Store(&hraft.Configuration{})
	r.snaps = newSnapshots(eng, roomOf(cfg.Store, cfg.WAL), r.log)
	r.snaps.releaseSpares = cfg.WAL.ReleaseSpares
	r.snaps.verify = func() error { return cfg.VerifyStore(false) }
	r.snaps.sender, r.snaps.origin = r.leaderName, r.leaderOrigin
	r.snaps.stop, r.snaps.grace = r.tasks.Done(), cmp.Or(cfg.Test.InstallGrace, installGrace)
	if err := r.openLog(); err != nil {
		return nil, errors.Join(damaged(datadir.NameOf(cfg.ID), err), r.Close())
	}
	r.Clock = r.recoveredClock()
	r.date.r = r
	r.buildService()
	replaying.Store(true)
	defer replaying.Store(false)
	if err := r.replay(limit); err != nil {
		return nil, errors.Join(err, r.Stop(), r.Close())
	}
	return r, nil
}

// openLog opens the Raft log store and the transport.
func (r *Replica) openLog() error {
	durable := r.Engine.Durable()
	var base hraft.Configuration
	if len(durable.Configuration) > 0 {
		base = hraft.DecodeConfiguration(durable.Configuration)
	}
	s := r.cfg.WAL.Shard(r.cfg.Store.Shard)
	// Cache the entries after the checkpoint: the log store and the replay each read them once, and Raft twice.
	if err := s.Preload(durable.Index + 1); err != nil {
		return err
	}
	store, err := logstore.Open(logstore.Options{WAL: r.cfg.WAL, Shard: s, Base: base, BaseIndex: durable.ConfigurationIndex, Applied: durable.Index,
		OnConfiguration: r.configured,
		OnTerm: func(term uint64) {
			if t := r.trans.Load(); t != nil {
				t.ObserveTerm(term)
			}
		},
		OnDurable: func() {
			if t := r.trans.Load(); t != nil {
				t.LogDurable()
			}
		},
		RetainFrom: r.retainFrom, Logger: r.log})
	if err != nil {
		return err
	}
	r.Log = &Log{Store: store, Shard: s, r: r}
	if _, err := store.Reconcile(durable.Index, durable.Term); err != nil {
		return err
	}
	boundaries, err := LoggedPoints(store, 0)
	if err != nil {
		return err
	}
	r.History.AddBoundaries(boundaries...)
	r.meter.recover(s.Sizes())
	var compacted uint64
	if first := s.First(); first == 0 || first == durable.Index+1 {
		compacted = durable.Index
	}
	r.trans.Store(transport.New(transport.Options{Compacted: compacted, Mesh: r.cfg.Mesh, Shard: r.cfg.Store.Shard, Address: hraft.ServerAddress(r.cfg.Addr),
		Log: reportedLog{store, &r.horizon}, WAL: watchedLog{r.synced, &r.watchdog}, OnAdvance: func(transport.Advance) { r.Service.Advance() },
		Paused: r.Paused, Logger: r.log, CallTimeout: r.cfg.Test.RaftTimeout}))
	// The log store reported the cluster configuration before the transport existed. Report it again, because the transport tracks the
	// voters' durable log indexes.
	r.configured(store.Configuration())
	return nil
}

// buildService creates the parts that serve commands and linearizable reads while this replica is the leader.
func (r *Replica) buildService() {
	wait, watermark := QuorumCheck(r.checkQuorum), r.watermark
	if r.cfg.Test.QuorumCheck != nil {
		wait = r.cfg.Test.QuorumCheck(wait)
	}
	if r.cfg.Test.NoWatermark {
		watermark = func() (uint64, uint64) { return math.MaxUint64, math.MaxUint64 }
	}
	r.reads = newReadRounds(time.Now, wait)
	r.following.r, r.following.rounds = r, newReadRounds(time.Now, r.following.catchUp)
	r.Service = proposal.NewLeader(proposal.Env{Engine: r.Engine, Clock: r.Clock,
		Propose: func(entry []byte) { r.Raft.ApplyLog(hraft.Log{Data: entry}, 0) },
		Pressed: r.pressed, SyncTime: r.cfg.SyncTime, Refuse: r.refuse, Watermark: watermark, Holding: r.holding, Intended: r.RecordedZones,
		RefuseWait: budget.RefuseNames,
		Confirm:    r.reads.confirm, WhenCurrent: r.whenCurrent,
		Spawn: r.tasks.Go, Fatal: r.cfg.Fatal, Warn: r.log.Warn, BytesMax: r.cfg.QueueBytes})
	r.machine.fx.Waits = r.Service.Waits
}

// replay applies the committed entries after the engine's checkpoint (decision 1), up to limit.
func (r *Replica) replay(limit uint64) error {
	set := r.Engine.InSync()
	r.inSync.Store(&set)
	r.policy.Observe(time.Now(), set)
	r.requireSet(set)
	r.loadZones()
	first, _ := r.Engine.Applied()
	through, err := r.Log.ReplayCommitted(first, func(l *hraft.Log) error {
		if l.Index > limit {
			return nil
		}
		return r.machine.applyAndRecord(l)
	})
	if errors.Is(err, integrity.ErrUnavailable) {
		return &stalledReplay{through + 1}
	}
	if _, corrupt := errors.AsType[*wal.CorruptionError](err); corrupt {
		return damaged(datadir.NameOf(r.cfg.ID), err)
	}
	if err != nil {
		return cmp.Or(damagedStore(r.cfg.ID, r.Engine.Err()), fmt.Errorf("replaying the log: %w", err))
	}
	r.policy.ForgetDrops()
	through = min(through, limit)
	if through > first {
		r.log.Info("replayed the log", "from", first+1, "through", through)
	}
	return nil
}

// recoveredClock returns a clock that continues from the latest timestamp in the state or the log, as if that had arrived just now.
func (r *Replica) recoveredClock() *clock.Clock {
	_, term := r.Engine.Applied()
	c := clock.New(r.cfg.Monotonic, r.cfg.Wall, r.cfg.VirtualClock, term, r.Engine.Stamp())
	c.Applied(term, r.Engine.Date())
	applied, _ := r.Engine.Applied()
	var l hraft.Log
	for index := r.Log.Last(); index > applied; index-- {
		if err := r.Log.Store.GetLog(index, &l); err != nil {
			break // an unreadable entry is reported when it is applied
		}
		c.SeeTerm(l.Term)
		if l.Type == hraft.LogCommand {
			if s, err := proto.EntryStamp(l.Data); err == nil {
				c.Follow(l.Term, s)
			}
			break
		}
	}
	return c
}

// StoredLevel returns the feature level that the state has once the whole log is applied, or the first that it
// finds of at least enough. The last entry does not tell: it has the old level if the leader proposed it before it had
// applied the raise.
func (r *Replica) StoredLevel(enough uint32) uint32 {
	level := r.Engine.Level()
	applied, _ := r.Engine.Applied()
	var l hraft.Log
	for index := r.Log.Last(); level < enough && index > applied && r.Log.Store.GetLog(index, &l) == nil; index-- {
		if l.Type == hraft.LogCommand {
			info, _ := proto.InspectEntry(l.Data) // an unreadable entry is reported when it is applied
			level = max(level, info.LevelAfter)
		}
	}
	return level
}

// damagedStore returns a StartError if err is a corruption of the store, and otherwise nil.
func damagedStore(id proto.NodeID, err error) error {
	if _, corrupt := errors.AsType[*engine.CorruptError](err); !corrupt {
		return nil
	}
	return &datadir.StartError{Kind: datadir.ErrDamaged, Message: "the store is damaged", Remedy: datadir.ReplaceRemedy(datadir.NameOf(id)), Cause: err}
}

// damaged wraps an inconsistency between the log and the store in a StartError.
func damaged(name string, err error) error {
	return &datadir.StartError{Kind: datadir.ErrDamaged, Message: "the log and the store are inconsistent", Remedy: datadir.ReplaceRemedy(name), Cause: err}
}
