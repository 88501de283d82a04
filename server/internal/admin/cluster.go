package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

type cluster struct {
	members Members
	version string
}

// showNode handles GET /v1/node from this node's own state.
func (c cluster) showNode(x *request.Context) (any, *errs.Error) {
	st := x.Backend.Status()
	index, hash := c.members.StateHash()
	return wire.Node{
		ID: st.ID, Zone: st.Zone, Role: string(st.Role), Incarnation: st.Incarnation, AppliedIndex: index,
		StateHash: fmt.Sprintf("%016x", hash), Version: cmp.Or(st.Version, c.version), Draining: st.Draining || x.Draining(),
	}, nil
}

func clusterStatus(x *request.Context) wire.Cluster {
	c := clusterOf(x.Backend.Status())
	if x.Gateway != nil {
		c.Durability = x.Gateway.Durability()
	}
	if x.Credentials != nil {
		pending := x.Credentials.Pending()
		for i, n := range c.Nodes {
			c.Nodes[i].LacksRevocation = slices.Contains(pending, n.ID)
		}
	}
	return c
}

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
			Divergence: n.Divergence, Repair: n.Repair, RepairAttempts: n.RepairAttempts, SlowDisk: n.SlowDisk,
			CatchUp: wire.CatchUp{Step: string(n.CatchUp.Step), DoneBytes: n.CatchUp.Done, TotalBytes: n.CatchUp.Total},
		})
	}
	return c
}

// changeMember validates a node ID, applies a membership change and returns the cluster's status. It does not wait for a new member to
// catch up.
func changeMember(x *request.Context, name string, change func(context.Context, string) error) (any, *errs.Error) {
	if !request.ValidName(name) {
		return nil, errs.New(errs.InvalidName, "the node id is not valid")
	}
	return changeCluster(x, func(ctx context.Context) error { return change(ctx, name) })
}

func changeCluster(x *request.Context, change func(context.Context) error) (any, *errs.Error) {
	ctx, cancel := x.CommandContext()
	defer cancel()
	if err := change(ctx); err != nil {
		return nil, errs.From(err)
	}
	return clusterStatus(x), nil
}

// addMember handles POST /v1/cluster/members {"id"}.
func (c cluster) addMember(x *request.Context) (any, *errs.Error) {
	var m wire.Member
	if e := x.ReadJSON(&m); e != nil {
		return nil, e
	}
	return changeMember(x, m.ID, c.members.AddMember)
}

// removeMember handles DELETE /v1/cluster/members/{id}.
func (c cluster) removeMember(x *request.Context) (any, *errs.Error) {
	return changeMember(x, x.Param("id"), c.members.RemoveMember)
}

// replaceMember handles POST /v1/cluster/members/{id}/replace.
func (c cluster) replaceMember(x *request.Context) (any, *errs.Error) {
	return changeMember(x, x.Param("id"), c.members.ReplaceMember)
}

// transfer handles POST /v1/cluster/transfer {"id"}; without an id the most advanced node is chosen.
func (c cluster) transfer(x *request.Context) (any, *errs.Error) {
	var m wire.Member
	if e := x.ReadJSON(&m); e != nil {
		return nil, e
	}
	if m.ID != "" && !request.ValidName(m.ID) {
		return nil, errs.New(errs.InvalidName, "the node id is not valid")
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	before := x.Backend.Status().Leader
	if err := c.members.TransferLeadership(ctx, m.ID); err != nil {
		return nil, errs.From(err)
	}
	// The transfer has started. Wait for the new leader, so that the response names it.
	for end := time.Now().Add(transferWait); time.Now().Before(end) && ctx.Err() == nil; {
		if leader := x.Backend.Status().Leader; leader != "" && (leader == m.ID || m.ID == "" && leader != before) {
			break
		}
		syncutil.Sleep(ctx, pollInterval)
	}
	return clusterStatus(x), nil
}

const (
	// transferWait limits the wait for the new leader after a transfer.
	transferWait = 3 * time.Second
	// pollInterval is the interval for polling a node's state.
	pollInterval = 20 * time.Millisecond
)

// finalize handles POST /v1/cluster/finalize. It raises the feature level to the highest that all members support.
func finalize(x *request.Context) (any, *errs.Error) {
	if x.Cluster == nil {
		return nil, errs.Of(errs.Unsupported)
	}
	return changeCluster(x, x.Cluster.Finalize)
}

// setZones handles PUT /v1/cluster/zones. It sets the number of zones that durability "all" requires.
func setZones(x *request.Context) (any, *errs.Error) {
	if x.Cluster == nil {
		return nil, errs.Of(errs.Unsupported)
	}
	var z wire.Zones
	if e := x.ReadJSON(&z); e != nil {
		return nil, e
	}
	return changeCluster(x, func(ctx context.Context) error { return x.Cluster.SetIntendedZones(ctx, z.Zones) })
}
