package console

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
)

// The cluster health levels that the console shows.
const (
	levelOK       = "ok"
	levelWarning  = "warning"
	levelCritical = "critical"
)

// health is the cluster's state in one sentence, with its consequences in Detail.
type health struct {
	Level   string `json:"level"`
	Summary string `json:"summary"`
	Detail  string `json:"detail"`
}

// statusResponse is the response to GET /v1/console/status, which every page polls.
type statusResponse struct {
	Node    string `json:"node"`
	Version string `json:"version"`
	// Token is the name of the request's token, empty while the cluster requires none.
	Token string `json:"token"`
	// Observe is set if the token may see the statistics of some topic.
	Observe bool `json:"observe"`
	// Publish is set if the token may publish to some topic.
	Publish bool `json:"publish"`
	// Cluster is set if the token may see the cluster's members.
	Cluster bool `json:"cluster"`
	// Admin is set if the token has the admin scope for the whole cluster.
	Admin bool `json:"admin"`
	// Subscriptions is set if the token may see the push subscriptions and schedules of some topic.
	Subscriptions bool `json:"subscriptions"`
	// Serving is false while the node is not ready or the cluster has no quorum.
	Serving bool   `json:"serving"`
	Health  health `json:"health"`
	// Cells is nil in a single cluster.
	Cells *cellsStatus `json:"cells,omitempty"`
}

func (c *Console) serveStatus(call *server.Call) (any, error) {
	p, status, members := call.Principal(), c.node.Status(), c.currentMembers()
	out := statusResponse{Node: status.ID, Version: status.Version, Observe: p.AllowsSome(server.Observe), Publish: p.AllowsSome(server.Publish),
		Cluster: p.Allows(server.Admin|server.Monitor, ""), Admin: p.Allows(server.Admin, ""), Subscriptions: p.AllowsSome(server.Admin | server.Monitor),
		Serving: c.node.Ready() == nil && hasQuorum(members)}
	if p != nil {
		out.Token = p.Name
	}
	out.Health = clusterHealth(members, status.Durability == raft.All)
	if out.Health.Level == levelOK && status.Health != raft.Healthy {
		out.Health = health{levelWarning, "The cluster is degraded.", status.Hint}
	}
	if !out.Cluster {
		out.Health = health{Level: out.Health.Level, Summary: restrictedSummaries[out.Health.Level]}
	}
	outline := c.outline()
	out.Cells, out.Health = cellsStatusOf(outline), out.Health.withCells(outline, c.refusal())
	if out.Health.Level != levelOK {
		out.Health = out.Health.withFindings(c.findings(p))
		return out, nil
	}
	s, err := c.tracker.current()
	if err != nil {
		return nil, err
	}
	stalled := 0
	for t := range s.visible(p) {
		for i := range t.groups {
			if t.groups[i].State == stateStalled {
				stalled++
			}
		}
	}
	out.Health = out.Health.withFailingSchedules(c.countFailingSchedules(call)).withStalled(stalled).withFindings(c.findings(p))
	return out, nil
}

// schedulesTimeout bounds how long the status waits for the leader's count of failing schedules.
const schedulesTimeout = time.Second

// countFailingSchedules counts those that the client may see.
func (c *Console) countFailingSchedules(call *server.Call) (n int) {
	if c.failingSchedules == nil {
		return 0
	}
	ctx, cancel := context.WithTimeout(call.Context(), schedulesTimeout)
	defer cancel()
	byTopic, _ := c.failingSchedules(ctx) // an unreachable or older leader is reported by clusterHealth
	for topic, count := range byTopic {
		if call.Principal().Allows(server.Admin|server.Monitor, topic) {
			n += count
		}
	}
	return n
}

func (h health) withFailingSchedules(n int) health {
	if n == 0 {
		return h
	}
	subject := "1 schedule is"
	if n > 1 {
		subject = fmt.Sprintf("%d schedules are", n)
	}
	return health{levelWarning, "The cluster is healthy, but " + subject + " failing.",
		"A failing schedule could not publish its last tick. Its page under Schedules says why."}
}

// restrictedSummaries are health summaries without node names, for tokens that may not see the cluster's members.
var restrictedSummaries = map[string]string{
	levelOK:       "The cluster is healthy.",
	levelWarning:  "The cluster is serving requests, but it is degraded.",
	levelCritical: "The cluster cannot accept messages at the moment.",
}

func (h health) withStalled(groups int) health {
	if groups == 0 || h.Level != levelOK {
		return h
	}
	subject := "1 consumer group is"
	if groups > 1 {
		subject = fmt.Sprintf("%d consumer groups are", groups)
	}
	return health{levelWarning, "The cluster is healthy, but " + subject + " stalled.",
		"A stalled group has ready messages and has received none for a minute. Check that its consumers are running."}
}

func isVoter(m *member) bool { return m.Role != string(raft.NonVoter) }

// names returns the IDs of the members for which match is true.
func names(members []member, match func(*member) bool) []string {
	var out []string
	for i := range members {
		if match(&members[i]) {
			out = append(out, members[i].ID)
		}
	}
	return out
}

func hasQuorum(members []member) bool {
	return len(names(members, func(m *member) bool { return isVoter(m) && m.Reachable })) > len(names(members, isVoter))/2
}

// are formats node IDs as the subject and verb of a sentence: "n1 is" or "n1 and n2 are".
func are(ids []string) string {
	last := len(ids) - 1
	if last == 0 {
		return ids[0] + " is"
	}
	return strings.Join(ids[:last], ", ") + " and " + ids[last] + " are"
}

// clusterHealth describes the cluster's most serious problem. needsAllZones is set if publishes require durability "all".
func clusterHealth(members []member, needsAllZones bool) health {
	voters := len(names(members, isVoter))
	down := names(members, func(m *member) bool { return isVoter(m) && !m.Reachable })
	behind := names(members, func(m *member) bool { return isVoter(m) && !m.InSync })
	leader := names(members, func(m *member) bool { return m.Role == string(raft.Leader) && m.Reachable })
	full := names(members, func(m *member) bool { return m.Report != nil && m.Report.DiskFree < m.Report.DiskReserve })
	low := names(members, func(m *member) bool { return m.Report != nil && m.Report.DiskFree < 2*m.Report.DiskReserve })
	var versions []string
	for _, m := range members {
		if m.Report != nil && !slices.Contains(versions, m.Report.Version) {
			versions = append(versions, m.Report.Version)
		}
	}
	degraded, publishes := levelWarning, "Publishes are stored on the other nodes."
	if needsAllZones {
		degraded, publishes = levelCritical, "Publishes are refused, because the durability setting requires all zones."
	}
	switch {
	case voters == 0:
		return health{levelCritical, "This node is not a member of a cluster.", "It is waiting to join, or it was removed."}
	case !hasQuorum(members):
		return health{levelCritical, fmt.Sprintf("No quorum: %s unreachable.", are(down)),
			fmt.Sprintf("Publishes and deliveries are refused until %d of the %d nodes can reach each other. Start the nodes or repair the network. Any data shown is this node's copy.", voters/2+1, voters)}
	case len(leader) == 0:
		return health{levelCritical, "The cluster is electing a leader.", "Requests wait for the election, which normally takes up to two seconds."}
	case len(full) > 0:
		return health{levelCritical, fmt.Sprintf("%s out of disk space.", are(full)), "Publishes are refused while a node that is in sync is below its disk reserve. Free space or purge a topic."}
	case len(down) > 0:
		return health{degraded, fmt.Sprintf("%s unreachable; %s leads the remaining %d of %d nodes.", are(down), leader[0], voters-len(down), voters),
			publishes + " A node that returns catches up by itself."}
	case len(behind) > 0:
		return health{degraded, fmt.Sprintf("%s catching up; %s is the leader.", are(behind), leader[0]), publishes}
	case len(low) > 0:
		return health{levelWarning, fmt.Sprintf("%s low on disk space.", are(low)), "Free space is below twice the reserve at which publishes are refused."}
	case len(versions) > 1:
		return health{levelWarning, "The nodes run different versions: " + strings.Join(versions, ", ") + ".", "Finish the rolling upgrade."}
	case voters == 1:
		return health{levelOK, fmt.Sprintf("The only node, %s, is healthy.", leader[0]), "Messages are stored on one disk."}
	}
	return health{levelOK, fmt.Sprintf("All %d nodes are in sync and %s is the leader.", voters, leader[0]), fmt.Sprintf("A publish is acknowledged once it is on %d disks.", voters)}
}
