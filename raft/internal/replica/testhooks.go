package replica

import (
	"context"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/divergence"
	"tercet.dev/tercet/raft/internal/insync"
	"tercet.dev/tercet/raft/internal/pin"
	"tercet.dev/tercet/raft/internal/proposal"
)

// TestHooks holds the overrides used by the cluster tests of package raft. The zero value overrides nothing.
type TestHooks struct {
	// RaftTimeout overrides Raft's timeouts. InstallGrace and KeepLogBytes override the constants installGrace and keepLogBytes.
	RaftTimeout, InstallGrace time.Duration
	KeepLogBytes              int64
	// ShortLog keeps no log for the members that are behind, so that they soon need a snapshot.
	ShortLog bool
	// EarlyElections keeps early elections on, which RaftTimeout otherwise turns off.
	EarlyElections bool
	// NoWatermark acknowledges publishes without waiting for other zones, which breaks invariant R4. QuorumCheck wraps the leadership check
	// of reads, and can break their linearizability (R7).
	NoWatermark bool
	QuorumCheck func(QuorumCheck) QuorumCheck
	// NoCommitWait lets the leader answer queries before it has applied its commit index (R16).
	NoCommitWait bool
}

// Probe exposes a replica's internal steps to the cluster tests of package raft. Nothing else uses it.
type Probe struct {
	Reopen, Follow, WatchOpening func()
	OpensLater                   func() bool
	Opened                       func(term uint64)
	Serve                        func(term uint64, m proposal.Mode) bool
	Unfit                        func(proto.NodeID) string
	AskToCampaign                func(proto.NodeID) error
	TransferTo                   func(context.Context, proto.NodeID) error
	CheckSnapshot                func(divergence.Point) error
	KeptBelow                    func() uint64
	TruncateLog                  func(index uint64) error
	SnapshotFloor                func() (uint64, bool)
	Unsynced                     func() (int64, time.Duration)
	WaitingReads, Watches        func() int64

	r *Replica
}

// NewProbe returns a Probe, through which tests call the unexported methods of replica r.
func NewProbe(r *Replica) Probe {
	return Probe{r: r, Reopen: r.reopen, Follow: r.follow, WatchOpening: r.watchOpening, OpensLater: r.opensLater, Opened: r.opened,
		CheckSnapshot: r.checkSnapshot,
		Serve:         r.serve, Unfit: r.unfit, AskToCampaign: r.askToCampaign, TransferTo: r.transferTo, KeptBelow: r.keptBelow, TruncateLog: r.truncateLog,
		SnapshotFloor: r.snaps.floor, Unsynced: r.synced.Unsynced, WaitingReads: r.waitingReads.Load, Watches: r.Watches.count.Load}
}

// LeadAt returns when this replica last began to start serving as leader. If set is not zero, it first overwrites that time.
func (p Probe) LeadAt(set time.Time) time.Time {
	p.r.serviceMu.Lock()
	defer p.r.serviceMu.Unlock()
	if !set.IsZero() {
		p.r.leadAt = set
	}
	return p.r.leadAt
}

// Deliver passes a request to the replica's Raft, as if a peer had sent it.
func (p Probe) Deliver(request hraft.WithRPCHeader) { p.r.trans.Load().Deliver(request) }

// Policy calls f with the in-sync policy, under its lock.
func (p Probe) Policy(f func(*insync.Policy)) {
	p.r.policyMu.Lock()
	defer p.r.policyMu.Unlock()
	f(p.r.policy)
}

// View returns a voter's replication state, as passed to the policy for the in-sync set.
func (p Probe) View(id proto.NodeID) insync.Voter { return p.r.view(id, p.r.Log.Last(), time.Now()) }

// PretendSnapshot registers a snapshot at index as being sent.
func (p Probe) PretendSnapshot(index uint64) {
	p.r.snaps.mu.Lock()
	defer p.r.snaps.mu.Unlock()
	p.r.snaps.exports[&export{s: p.r.snaps, index: index, pin: new(pin.Set).Add("", pin.Timeouts{}, nil)}] = struct{}{}
}

// SetMeter replaces the samples that map log indexes to WAL positions with a single one, which places index at the end of the log or at its
// start.
func (p Probe) SetMeter(index uint64, atEnd bool) {
	m := &p.r.meter
	m.mu.Lock()
	defer m.mu.Unlock()
	m.samples = []meterSample{{index: index}}
	if atEnd {
		m.samples[0].at = m.recovered + p.r.cfg.WAL.Written() - 1
	}
}

// AwaitsSlowZone reports whether new publishes wait for a slow zone that is too far behind.
func (p Probe) AwaitsSlowZone() bool { return p.r.awaitSlowFrom.Load() != 0 }

// RefusesPublishes reports whether this node, as the leader, would refuse a publish for a full disk.
func (p Probe) RefusesPublishes() bool { return p.r.refuseOnFullDisk(nil) != nil }
