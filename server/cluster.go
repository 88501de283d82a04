package server

import (
	"context"
	"fmt"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

func (x *exchange) version(st *raft.Status) string {
	if st.Version != "" {
		return st.Version
	}
	return x.s.version
}

// showNode answers GET /v1/node: this node's own view, never forwarded.
func (x *exchange) showNode() {
	st := x.s.backend.Status()
	index, hash := x.s.backend.StateHash()
	x.WriteOK(wire.Node{
		ID: st.ID, Zone: st.Zone, Role: string(st.Role), Incarnation: st.Incarnation, AppliedIndex: index,
		StateHash: fmt.Sprintf("%016x", hash), Version: x.version(&st), Draining: st.Draining || x.Draining(),
	})
}

// showCluster answers GET /v1/cluster.
func (x *exchange) showCluster() { x.WriteOK(clusterOf(x.s.backend.Status())) }

func clusterOf(st raft.Status) wire.Cluster {
	c := wire.Cluster{
		ClusterID: st.ClusterID, Term: st.Term, Leader: st.Leader, Durability: st.Durability.String(), InSync: st.InSync,
		Health: string(st.Health), Hint: st.Hint, IntendedZones: st.IntendedZones,
		Level: st.Level, Nodes: make([]wire.ClusterNode, 0, len(st.Nodes)),
	}
	if c.InSync == nil {
		c.InSync = []string{}
	}
	for _, n := range st.Nodes {
		c.Nodes = append(c.Nodes, wire.ClusterNode{
			ID: n.ID, Zone: n.Zone, Incarnation: n.Incarnation, HTTP: n.HTTP, Peer: n.Peer, Valkey: n.Valkey, Role: string(n.Role),
			InSync: n.InSync, Unreachable: n.Unreachable, MatchIndex: n.MatchIndex, DiskFree: n.DiskFree, DiskFull: n.DiskFull, LevelMax: n.LevelMax,
		})
	}
	return c
}

// member carries out a change of the member that a request names. A new member is only invited: catching it up is not
// waited for.
func (x *exchange) member(name string, change func(context.Context, string) error) {
	if !request.ValidName(name) {
		x.fail(errs.New(errs.InvalidName, "the node id is not valid"))
		return
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	if err := change(ctx, name); err != nil {
		x.fail(errs.From(err))
		return
	}
	x.showCluster()
}

// addMember answers POST /v1/cluster/members {"id"}.
func (x *exchange) addMember() {
	var m wire.Member
	if e := x.ReadJSON(&m); e != nil {
		x.fail(e)
		return
	}
	x.member(m.ID, x.s.backend.AddMember)
}

// removeMember answers DELETE /v1/cluster/members/{id}.
func (x *exchange) removeMember() { x.member(x.Param("id"), x.s.backend.RemoveMember) }

// replaceMember answers POST /v1/cluster/members/{id}/replace.
func (x *exchange) replaceMember() { x.member(x.Param("id"), x.s.backend.ReplaceMember) }

// transfer answers POST /v1/cluster/transfer {"id"}; without an id the most advanced node is chosen.
func (x *exchange) transfer() {
	var m wire.Member
	if e := x.ReadJSON(&m); e != nil {
		x.fail(e)
		return
	}
	if m.ID != "" && !request.ValidName(m.ID) {
		x.fail(errs.New(errs.InvalidName, "the node id is not valid"))
		return
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	before := x.s.backend.Status().Leader
	if err := x.s.backend.TransferLeadership(ctx, m.ID); err != nil {
		x.fail(errs.From(err))
		return
	}
	// Leadership is on its way; who asked is told where it arrived.
	for end := time.Now().Add(transferPatience); time.Now().Before(end) && ctx.Err() == nil; {
		if leader := x.s.backend.Status().Leader; leader != "" && (leader == m.ID || m.ID == "" && leader != before) {
			break
		}
		pause(ctx, askAgain)
	}
	x.showCluster()
}

const (
	// transferPatience is how long the answer to a transfer waits for the new leader to be known.
	transferPatience = 3 * time.Second
	// askAgain is the pause before a node is asked again for what it does not know yet.
	askAgain = 20 * time.Millisecond
)

// pause waits, or less if the context ends.
func pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// finalize answers POST /v1/cluster/finalize: the feature level rises to what every member knows.
func (x *exchange) finalize() {
	b, ok := x.s.backend.(finalizer)
	if !ok {
		x.fail(errs.Of(errs.Unsupported))
		return
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	if err := b.Finalize(ctx); err != nil {
		x.fail(errs.From(err))
		return
	}
	x.showCluster()
}

// setZones answers PUT /v1/cluster/zones {"zones"}: how many zones durability all requires.
func (x *exchange) setZones() {
	b, ok := x.s.backend.(zoneSetter)
	if !ok {
		x.fail(errs.Of(errs.Unsupported))
		return
	}
	var z wire.Zones
	if e := x.ReadJSON(&z); e != nil {
		x.fail(e)
		return
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	if err := b.SetIntendedZones(ctx, z.Zones); err != nil {
		x.fail(errs.From(err))
		return
	}
	x.showCluster()
}
