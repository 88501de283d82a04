package console

import (
	"cmp"
	"fmt"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/finding"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
)

// The cluster health levels that the console shows.
const (
	levelPending  = "pending"
	levelOK       = "ok"
	levelWarning  = "warning"
	levelCritical = "critical"
)

// health is the worst finding, with its fix in Detail.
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
	p, status := call.Principal(), c.node.Status()
	out := statusResponse{Node: status.ID, Version: status.Version, Observe: p.AllowsSome(server.Observe), Publish: p.AllowsSome(server.Publish),
		Cluster: p.Allows(server.Admin|server.Monitor, ""), Admin: p.Allows(server.Admin, ""), Subscriptions: p.AllowsSome(server.Admin | server.Monitor),
		Serving: c.node.Ready() == nil && status.Health != raft.NoQuorum, Cells: cellsStatusOf(c.outline())}
	if p != nil {
		out.Token = p.Name
	}
	findings, known := c.findings()
	worst := cmp.Or(findings...)
	// A node that refuses requests says why at once, whatever the checks have found so far.
	refusal := cmp.Or(c.refusal(), c.node.Ready())
	if refusal != nil && worst.Status != finding.Failure {
		worst = finding.Finding{Check: "nodes", Status: finding.Failure, Message: errs.From(refusal).Text()}
	}
	switch level := levels[worst.Status]; {
	case level == "" && !known:
		out.Health = health{levelPending, "The checks are running.", ""}
	case level == "":
		out.Health = health{levelOK, "All checks pass.", ""}
	case !out.Cluster && (refusal != nil || !out.Serving):
		out.Health = health{levelCritical, "The cluster cannot accept messages at the moment.", ""}
	case !out.Cluster:
		out.Health = health{levelWarning, "A check has found a problem.", "It may concern other topics. A token with the scope monitor for all topics shows it."}
	default:
		out.Health = health{level, worst.Message, worst.Fix}
	}
	return out, nil
}

var levels = map[finding.Status]string{finding.Warning: levelWarning, finding.Failure: levelCritical}

// findings returns the results of the checks, worst first, or false while there are none for the present leader, members and cells.
func (c *Console) findings() ([]finding.Finding, bool) {
	status := c.node.Status()
	topology := fmt.Sprint(status.Leader, status.Health, status.InSync, cellsStatusOf(c.outline()))
	for _, n := range status.Nodes {
		topology += fmt.Sprint(n.ID, n.Unreachable)
	}
	return c.checks.latest(topology)
}
