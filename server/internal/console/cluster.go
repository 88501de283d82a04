package console

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
)

// The names of the node-to-node requests that the consoles send each other.
const (
	subjectReport  = "console report"
	subjectHistory = "console history"
	subjectValkey  = "console valkey"
	subjectTraffic = "console valkey history"
	subjectKill    = "console kill"
	subjectPart    = "console part"
)

const (
	// askTimeout limits the wait for another node's response, which keeps page loads under a second when a node hangs.
	askTimeout = 700 * time.Millisecond
	membersTTL = 400 * time.Millisecond
	// killDelay lets the response and the audit record leave before the process ends.
	killDelay = 200 * time.Millisecond
)

type report struct {
	Version string `json:"version"`
	// Problem is why the node is not ready.
	Problem       string       `json:"problem,omitempty"`
	AppliedIndex  uint64       `json:"appliedIndex"`
	UptimeSeconds int64        `json:"uptimeSeconds"`
	DiskFree      int64        `json:"diskFree"`
	DiskReserve   int64        `json:"diskReserve"`
	Fsync         fsyncLatency `json:"fsync"`
	Killable      bool         `json:"killable"`
	Elections     []election   `json:"elections"`
	// Match maps each member to the last log index on its disk. Only the leader sets it.
	Match map[string]uint64 `json:"match,omitempty"`
}

func (c *Console) answerReport([]byte) ([]byte, error) {
	status := c.node.Status()
	disk, err := c.node.DiskStats()
	if err != nil {
		return nil, err
	}
	r := report{Version: status.Version, AppliedIndex: status.AppliedIndex, UptimeSeconds: int64(time.Since(c.started).Seconds()),
		DiskFree: disk.Free, DiskReserve: disk.Reserve, Fsync: c.observer.latency(disk), Killable: c.kill != nil, Elections: c.observer.recentElections()}
	if err := c.node.Ready(); err != nil {
		r.Problem = errs.From(err).Text()
	}
	if status.Role == raft.Leader {
		r.Match = make(map[string]uint64)
		for _, n := range status.Nodes {
			r.Match[n.ID] = n.MatchIndex
		}
	}
	return json.Marshal(r)
}

// reply is one member's response to a request that the console sends to all members.
type reply[T any] struct {
	node  raft.NodeStatus
	value T
	err   error
}

// askMembers sends a request to all members concurrently, this node included. It takes no HTTP request's context, because several HTTP
// requests share the cached result.
func askMembers[T any](c *Console, subject string, question []byte) []reply[T] {
	ctx, cancel := context.WithTimeout(context.Background(), askTimeout)
	defer cancel()
	nodes := c.node.Status().Nodes
	replies := make([]reply[T], len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			r := &replies[i]
			r.node = n
			if n.Unreachable {
				r.err = errs.New(errs.Overloaded, "node %s is unreachable", n.ID)
				return
			}
			var body []byte
			if body, r.err = c.node.AskMember(ctx, n.ID, subject, question); r.err == nil {
				r.err = json.Unmarshal(body, &r.value)
			}
		})
	}
	wg.Wait()
	return replies
}

type member struct {
	ID        string `json:"id"`
	Zone      string `json:"zone"`
	Role      string `json:"role"`
	HTTP      string `json:"http"`
	InSync    bool   `json:"inSync"`
	Reachable bool   `json:"reachable"`
	// SlowDisk is raft.NodeStatus.SlowDisk.
	SlowDisk string `json:"slowDisk,omitempty"`
	// Lag counts the leader's log entries that the member's disk lacks. It is nil without a leader.
	Lag *uint64 `json:"lag"`
	// Report is the status that the member reported. It is nil if the member is unreachable, slow or starting.
	Report *report `json:"report"`
}

func (c *Console) currentMembers() []member {
	members, _ := c.members.get(struct{}{}, func() ([]member, error) {
		replies := askMembers[report](c, subjectReport, nil)
		var leader reply[report]
		if i := slices.IndexFunc(replies, func(r reply[report]) bool { return r.node.Role == raft.Leader }); i >= 0 {
			leader = replies[i]
		}
		members := make([]member, len(replies))
		for i, r := range replies {
			m := member{ID: r.node.ID, Zone: r.node.Zone, Role: string(r.node.Role), HTTP: r.node.HTTP, InSync: r.node.InSync,
				Reachable: !r.node.Unreachable, SlowDisk: r.node.SlowDisk}
			if r.err == nil {
				m.Report = &r.value
			}
			if match := leader.value.Match[m.ID]; match > 0 {
				last := leader.value.Match[leader.node.ID]
				m.Lag = new(last - min(match, last))
			}
			members[i] = m
		}
		return members, nil
	})
	return members
}

type clusterResponse struct {
	ClusterID    string   `json:"clusterId"`
	Term         uint64   `json:"term"`
	Durability   string   `json:"durability"`
	FeatureLevel uint32   `json:"featureLevel"`
	Nodes        []member `json:"nodes"`
	// Elections lists the latest leader elections that any reachable node saw, newest first.
	Elections []election `json:"elections"`
}

func (c *Console) serveCluster(*server.Call) (any, error) {
	status := c.node.Status()
	out := clusterResponse{ClusterID: status.ClusterID, Term: status.Term, Durability: status.Durability.String(), FeatureLevel: status.Level, Nodes: c.currentMembers()}
	byTerm := make(map[uint64]election)
	for _, m := range out.Nodes {
		if m.Report == nil {
			continue
		}
		for _, e := range m.Report.Elections {
			if known, ok := byTerm[e.Term]; !ok || e.At < known.At {
				byTerm[e.Term] = e
			}
		}
	}
	out.Elections = slices.AppendSeq([]election{}, maps.Values(byTerm))
	slices.SortFunc(out.Elections, func(a, b election) int { return cmp.Compare(b.Term, a.Term) })
	return out, nil
}

func (c *Console) serveKill(call *server.Call) (int, any, error) {
	if c.kill == nil {
		return 0, nil, errNotKillable()
	}
	_, err := c.node.AskMember(call.Context(), call.Param("id"), subjectKill, nil)
	return http.StatusNoContent, nil, err
}

func (c *Console) answerKill([]byte) ([]byte, error) {
	if c.kill == nil {
		return nil, errNotKillable()
	}
	c.log.Warn("the console kills this node")
	time.AfterFunc(killDelay, c.kill)
	return nil, nil
}

func errNotKillable() error {
	return errs.New(errs.Precondition, "the console can kill a node only under tercet dev").WithHint("stop the node with its service manager")
}
