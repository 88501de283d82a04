package raft

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/peer"
)

// Stats returns the counters of all topics as this node has applied them (engine.Engine.Stats). It needs no quorum.
func (n *Node) Stats() (topics []proto.TopicStats, wall int64, err error) {
	return n.replica.Engine.Stats(n.replica.Clock.Now().Cluster)
}

// WallTime returns the date that an entry proposed now on this node would get. It follows the virtual clock, and is never before the date
// of an applied entry.
func (n *Node) WallTime() time.Time { return time.UnixMilli(n.replica.Clock.Now().Wall) }

// StatsOf returns the counters of one topic as this node has applied them.
func (n *Node) StatsOf(topic string) (s proto.TopicStats, wall int64, err error) {
	return n.replica.Engine.StatsOf(topic, n.replica.Clock.Now().Cluster)
}

// StoredBytes returns the approximate size of each topic's messages (engine.Engine.StoredBytes). It needs no quorum.
func (n *Node) StoredBytes(topics []proto.TopicInfo) ([]uint64, error) {
	return n.replica.Engine.StoredBytes(topics, n.replica.Clock.Now().Cluster)
}

// Consumers lists the consumers of a topic's groups as this node knows them (engine.Engine.Consumers).
func (n *Node) Consumers(topic string) map[string][]proto.ConsumerStats {
	return n.replica.Engine.Consumers(topic, n.replica.Clock.Now().Cluster)
}

// OldestOffset returns the offset of a group's oldest unacknowledged message (engine.Engine.OldestOffset).
func (n *Node) OldestOffset(topic, group string) (uint64, error) {
	return n.replica.Engine.OldestOffset(topic, group, n.replica.Clock.Now().Cluster)
}

// DiskStats describes a node's disk.
type DiskStats struct {
	// Free is the free space in bytes. Below Reserve, the node stores no publishes.
	Free, Reserve int64
	// Syncs counts the WAL's fsyncs since the node started, and SyncSeconds is their total duration.
	Syncs       uint64
	SyncSeconds float64
	// SyncBuckets is the cumulative histogram of their durations.
	SyncBuckets []SyncBucket
	// SyncedBytes is the number of bytes that they made durable.
	SyncedBytes uint64
}

// SyncBucket counts the fsyncs that took at most Seconds.
type SyncBucket struct {
	Seconds float64
	Count   uint64
}

// DiskStats returns the free space and fsync latency of this node's disk.
func (n *Node) DiskStats() (DiskStats, error) {
	var s DiskStats
	s.Free, s.Reserve = n.space()
	// Gathering the node's own registry would run every collector, and some of them visit all topics.
	registry := prometheus.NewRegistry()
	if err := errors.Join(registry.Register(n.metrics.fsync), registry.Register(n.metrics.synced)); err != nil {
		return s, err
	}
	families, err := registry.Gather()
	if err != nil {
		return s, err
	}
	h := families[0].GetMetric()[0].GetHistogram() // the families are sorted by name
	s.SyncedBytes = uint64(families[1].GetMetric()[0].GetCounter().GetValue())
	s.Syncs, s.SyncSeconds = h.GetSampleCount(), h.GetSampleSum()
	for _, b := range h.GetBucket() {
		s.SyncBuckets = append(s.SyncBuckets, SyncBucket{b.GetUpperBound(), b.GetCumulativeCount()})
	}
	return s, nil
}

// AskMember sends a request to the OnAsk handler of the named member, which may be this node. It needs no quorum. The error is
// errs.Overloaded if the member does not respond, and errs.Precondition if it responds with an error, as a release that does not know the
// subject does.
func (n *Node) AskMember(ctx context.Context, name, subject string, question []byte) ([]byte, error) {
	id, ok := n.memberID(name)
	switch {
	case name == n.cfg.Name:
		return n.answer(subject, question)
	case !ok:
		return nil, errs.New(errs.NotFound, "there is no member %q", name)
	case !n.mesh.Connected(peerID(id)):
		return nil, errs.New(errs.Overloaded, "node %s is not connected", name)
	}
	reply, err := n.mesh.Call(ctx, peerID(id), kindAsk, []byte{byte(len(subject))}, []byte(subject), question)
	if remote, ok := errors.AsType[*peer.RemoteError](err); ok {
		return nil, errs.New(errs.Precondition, "node %s: %s", name, remote.Text)
	}
	if err != nil {
		return nil, errs.New(errs.Overloaded, "node %s does not respond", name).With(err)
	}
	return reply, nil
}
