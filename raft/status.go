package raft

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
)

// Status returns this node's view of the cluster. It never waits for other nodes.
func (n *Node) Status() Status {
	s := Status{ID: n.cfg.Name, Zone: n.cfg.Zone, Incarnation: n.incarnation, Version: n.cfg.Version,
		Durability: n.cfg.Durability, Draining: n.draining.Load() || n.tasks.Stopping()}
	s.AppliedIndex, _ = n.replica.Engine.Applied()
	s.ClusterID = n.ClusterID()
	s.Level = n.replica.Engine.Level()
	s.Term = n.replica.Raft.CurrentTerm()
	leader, stuck := n.replica.RaftLeader(), n.stuck()
	if stuck != nil {
		leader = n.replica.LeaderNow() // Raft may not know that it has been replaced
	}
	q := n.quorum()
	if !q.lost() {
		s.Leader = datadir.NameOf(leader)
	}
	set, slow := n.replica.InSync(), n.replica.SlowZone()
	catchUps, setIsStale := n.catchUps(leader, s.AppliedIndex)
	leads := n.replica.Raft.State() == hraft.Leader
	s.Role = Outsider
	for _, server := range n.replica.Configuration().Servers {
		id := proto.NodeID(server.ID)
		name, incarnation := datadir.SplitID(id)
		c, at := n.directory.Get(id)
		node := NodeStatus{ID: name, Incarnation: incarnation, Zone: n.directory.Zone(id), Peer: n.addressOf(server),
			HTTP: c.HTTP, Valkey: c.Valkey, Sentinel: c.Sentinel, Version: c.Version, Role: Follower, Unreachable: slices.Contains(q.unreachable, id)}
		node.PortClosed = node.Unreachable && n.directory.Refusing(id)
		node.InSync = slices.Contains(set.Nodes, id) && (!node.Unreachable || !q.lost())
		node.InSync, node.Divergence = node.InSync && c.Diverged == "", n.divergenceOf(id)
		catchUp, behind := catchUps[id]
		node.InSync = node.InSync && !(behind && setIsStale)
		if id == slow.Node && !node.Unreachable {
			node.SlowDisk, node.StillSlow = describeSlowDisk(slow, node.InSync), !slow.Passing
		}
		if !node.InSync && !node.Unreachable && c.SnapshotShort == 0 && !(id == slow.Node && slow.Awaits(slow.Node)) {
			node.CatchUp = catchUp
		}
		node.Repair, node.RepairAttempts = c.Rebuild.String(), c.Rebuild.Attempts
		if n.now().Sub(at) < diskStatusAgeMax {
			node.DiskFree, node.DiskFull = c.Free, c.DiskFull()
		}
		switch {
		case id == n.id:
			node.LevelMax, node.Version = n.levelMax(), n.cfg.Version
		case c.LevelKnown():
			node.LevelMax = *c.Level
		}
		switch {
		case server.Suffrage != hraft.Voter:
			node.Role = NonVoter
		case id == leader:
			node.Role = Leader
		case id == n.id && n.replica.Raft.State() == hraft.Candidate:
			node.Role = Candidate
		}
		switch {
		case id == n.id:
			s.Role = node.Role
			node.MatchIndex = n.replica.Log.Durable()
		case leads:
			node.MatchIndex = n.replica.Match(id)
		}
		if node.InSync && server.Suffrage == hraft.Voter {
			s.InSync = append(s.InSync, node.Zone)
		} else if server.Suffrage == hraft.Voter && (node.SlowDisk != "" || node.DiskFull || node.CatchUp != CatchUp{}) {
			q.explained++
		}
		s.Nodes = append(s.Nodes, node)
	}
	s.IntendedZones = max(q.voters, n.replica.RecordedZones())
	slices.Sort(s.InSync)
	slices.SortFunc(s.Nodes, func(a, b NodeStatus) int { return cmp.Compare(a.ID, b.ID) })
	q.joining = n.replica.Joining()
	s.Health, s.Hint = q.health(len(s.InSync), s.IntendedZones)
	for _, hint := range []string{progressHint(s.Nodes, s.Health), slowDiskHint(s.Nodes), rebuildHint(s.Nodes), n.catchUpHint(), cmp.Or(n.pinnedDiskHint(), fullDiskHint(s.Nodes))} {
		if hint == "" {
			continue
		}
		switch s.Health {
		case Healthy:
			s.Health, s.Hint = Degraded, hint
		case Degraded:
			s.Hint = strings.TrimSuffix(hint+"; "+s.Hint, "; ")
		case Electing, NoQuorum:
		}
	}
	if stuck != nil {
		s.Health, s.Hint = Degraded, stuck.Message+"; "+stuck.Hint
	}
	if found := divergences(s.Nodes); len(found) > 0 {
		if s.Health == Healthy {
			s.Health = Degraded
		}
		if s.Health == NoQuorum {
			found = append(found, q.String())
		}
		s.Hint = strings.Join(append(found, datadir.DivergedRemedy), "; ")
	}
	return s
}

// fullDiskHint names the members with full disks, what follows, and the remedy. It is empty if there are none.
func fullDiskHint(nodes []NodeStatus) (hint string) {
	var full []string
	for _, node := range nodes {
		if node.DiskFull && (node.InSync || node.SlowDisk != "") {
			full = append(full, node.ID)
		} else if node.DiskFull {
			hint = node.ID + " is short of disk space, so it stays out of the in-sync set: grow its volume"
		}
	}
	if len(full) == 0 {
		return hint
	}
	return "disk full on " + strings.Join(full, ", ") + ", so publishes are refused: grow the volume, or find the largest topics with " +
		"tercet topic list and purge them"
}

// ClusterID returns the ID of this node's cluster, or "" before the bootstrap. Unlike Status, it is cheap enough for every request.
func (n *Node) ClusterID() string {
	if id := n.clusterID.Load(); id != nil {
		return *id
	}
	return ""
}

// MemoryBudget returns the configured memory budget, or the default if none was set.
func (n *Node) MemoryBudget() int64 { return n.cfg.MemoryBudget }

// StateHash returns the applied index and the hash of the replicated state at that index. It reads all in-memory state and blocks
// Apply meanwhile, so it is not part of Status, which clients request on every connection.
func (n *Node) StateHash() (index, hash uint64) { return n.replica.Engine.StateHash() }

// readyLagMax is the maximum number of entries by which a ready node's applied index may trail its own log or the leader.
const readyLagMax = 4096

// Ready returns nil when requests sent to this node can be expected to succeed, else why not.
func (n *Node) Ready() error {
	if err := n.notReady(); err != nil {
		return n.explain(err)
	}
	if err := n.replica.Rival.Load(); err != nil {
		return err
	}
	return nil
}

// AwaitContact waits briefly if this node may just have been cut off, so that the next call of Ready can tell.
func (n *Node) AwaitContact(ctx context.Context) { n.replica.AwaitContact(ctx) }

// stuck returns an error while one of the loops that a leader needs is stuck.
func (n *Node) stuck() *errs.Error {
	loop := n.replica.Stuck()
	if loop == "" {
		return nil
	}
	return errs.New(errs.Overloaded, "the %s of %s is stuck", loop, n.cfg.Name).WithHint("restart the node")
}

func (n *Node) notReady() *errs.Error {
	if err := n.stuck(); err != nil {
		return err
	}
	switch {
	case n.tasks.Stopping(), n.draining.Load():
		return errs.Of(errs.Draining)
	case n.replica.Stalled():
		return errs.New(errs.Overloaded, "the disk is stalled")
	case n.replica.Paused():
		return errs.New(errs.Overloaded, "the disk is nearly full, so this node does not follow the log")
	case n.clusterID.Load() == nil:
		return errs.New(errs.NoLeader, "the cluster is not bootstrapped yet")
	case !n.sessions.IsOpen():
		return errs.New(errs.NoLeader, "this node has no session with a leader yet")
	}
	leader := n.replica.RaftLeader()
	switch {
	case leader == "":
		return errs.Of(errs.NoLeader)
	case n.replica.IsLost(leader):
		return errs.New(errs.NoLeader, "this node does not hear the leader")
	case leader == n.id && n.replica.OpenTerm() == 0:
		return errs.New(errs.NoLeader, "this node has just been elected")
	}
	last := n.replica.Log.Last()
	if leader != n.id {
		// A follower is ready only if it can forward requests. Receiving heartbeats does not show that, because requests go on a separate,
		// outgoing connection.
		if _, err := n.connTo(leader); err != nil {
			return errs.New(errs.NoLeader, "this node cannot reach the leader")
		}
		// Compare the applied index with the leader's too. A node that was down may have applied its whole log and still be far behind.
		status, at := n.directory.Get(leader)
		if at.IsZero() {
			return errs.New(errs.NoLeader, "this node has not received the leader's log position yet")
		}
		last = max(last, status.Applied)
	}
	if applied, _ := n.replica.Engine.Applied(); last > applied+readyLagMax {
		return errs.New(errs.Overloaded, "this node is catching up")
	}
	return nil
}

// Live returns nil unless the process should be restarted. It does not depend on other nodes.
func (n *Node) Live() error {
	if err := n.Err(); err != nil {
		return err
	}
	if err := n.stuck(); err != nil {
		return err
	}
	if err := n.wal.Err(); err != nil {
		return err
	}
	return n.replica.Engine.Err()
}

// lag returns the time since this node last heard from a leader.
func (n *Node) lag() time.Duration {
	at := n.replica.Raft.LastContact()
	if n.replica.Raft.State() == hraft.Leader || at.IsZero() {
		return 0
	}
	if leader := n.replica.RaftLeader(); leader != "" { // Raft sees no heartbeats while it installs a snapshot
		return min(time.Since(at), time.Since(n.replica.LastHeard(leader)))
	}
	return time.Since(at)
}
